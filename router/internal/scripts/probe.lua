-- Precedes run.lua, and reports the keys of the script's commands. See probe.go.
-- Comments take whole lines, because the code is joined into one line. The multi-key sections are omitted for a script
-- whose commands all have one key.

local prefix = table.remove(ARGV)
local find, match, type = string.find, string.match, type
local maxEntries, maxArg = 1000, 1024
local report, entries, seen, declared = {}, 0, {}, {}
for i = 1, #KEYS do declared[KEYS[i]] = true end

-- add reports a command, unless one with the same id was reported.
local function add(id, args)
	if seen[id] or entries > maxEntries then return end
	seen[id], entries = true, entries + 1
	report[#report + 1] = '*' .. #args .. '\r\n'
	for _, arg in ipairs(args) do report[#report + 1] = '$' .. #arg .. '\r\n' .. arg .. '\r\n' end
end

-- shorten reduces a long argument to its hash tag, or else truncates it.
local function shorten(arg)
	if type(arg) ~= 'string' then return tostring(arg) end
	if #arg <= maxArg or declared[arg] then return arg end
	local tag = match(arg, '^[^{]*({[^}]+})')
	if tag and (#tag <= maxArg or declared[string.sub(tag, 2, -2)] or find(KEYS[1] or '', tag, 1, true)) then return tag end
	return string.sub(arg, 1, maxArg)
end

local selected = false
local function addKey(key)
	if entries > maxEntries or type(key) ~= 'string' and type(key) ~= 'number' then return end
	key = shorten(key)
	local id = match(key, '^[^{]*{([^}]+)}') or key
	if prefix ~= '' and not selected and not declared[key] and find(id, prefix, 1, true) == 1 then id = '}' end
	if not seen[id] then add(id, {'exists', key}) end
end

-- A command with one key that is already known costs two table lookups.
local lastKey
-- BEGIN multi-key
local layouts, layoutOf, oneKey = table.remove(ARGV), {}, {}
local function addCommand(name, ...)
	if type(name) ~= 'string' or entries > maxEntries then return end
	local layout = layoutOf[name]
	if not layout then
		local _, at = find(layouts, ' ' .. string.lower(name) .. ':', 1, true)
		layout = at and {match(layouts, '^(%d+),(-?%d+),(%d+)', at + 1)} or {}
		for i = 1, #layout do layout[i] = tonumber(layout[i]) end
		layoutOf[name], oneKey[name] = layout, layout[1] == 1 and layout[2] == 1
	end
	if layout[1] == 0 then return end
	local args = {...}
	for i = 1, select('#', ...) do
		if type(args[i]) ~= 'string' and type(args[i]) ~= 'number' then return end
	end
	if layout[1] then
		local last = layout[2] < 0 and #args + 1 + layout[2] or math.min(layout[2], #args)
		for i = layout[1], last, layout[3] do
			if not seen[args[i]] then addKey(args[i]) end
		end
		return
	end
	for i = 1, select('#', ...) do args[i] = shorten(args[i]) end
	table.insert(args, 1, name)
	if string.lower(name) == 'select' then seen, selected = {}, true end
	add('}{' .. table.concat(args, '}{'), args)
end
-- END multi-key

local function watch(call)
	return function(...)
		local name, key = ...
-- BEGIN multi-key
		if not oneKey[name] then
			lastKey = nil
			addCommand(...)
			return call(...)
		end
-- END multi-key
		if key ~= lastKey then
			lastKey = key
			if key and not seen[key] then addKey(key) end
		end
		return call(...)
	end
end

local function conclude(ok, result)
	report = table.concat(report) .. (entries > maxEntries and '!' or '')
	if ok then return true, {'codis-probe', report, result} end
	return false, #report > 16384 and string.sub(report, 1, 16384) .. '!' or report
end
