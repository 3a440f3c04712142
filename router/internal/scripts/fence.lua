-- Precedes run.lua, and stops the script at the first command that uses a key outside its scope. See fence.go.
-- Comments take whole lines, because the code is joined into one line. The multi-key sections are omitted for a script
-- whose commands all have one key.

local scope, allowed, db, stray = table.remove(ARGV), {}, ''
for i = 1, #KEYS do allowed[KEYS[i]] = true end

-- includes is topology.Scope.Includes, or IncludesAll for a prefix.
local function includes(key, isPrefix)
	local tag = string.match(key, '^[^{]*{([^}]*)}')
	if tag then isPrefix = false else tag = key end
	local at, current = 1, ''
	while at <= #scope do
		local sign, kind, length, start = string.match(scope, '^(.)(.)(%d+):()', at)
		at = start + length
		local text = string.sub(scope, start, at - 1)
		if kind == 'd' then
			current = text
		elseif current == db and kind ~= 'o' then
			if isPrefix and sign == '-' and string.sub(text, 1, #key) == key then return false end
			if kind == 'p' and string.sub(tag, 1, #text) == text or not isPrefix and text == (kind == 'k' and key or tag) then return sign == '+' end
		end
	end
end

-- stop records the offending command, so that the script cannot catch the error.
local function stop(...)
	if not stray then
		stray = db ~= '' and '*2\r\n$6\r\nselect\r\n$' .. #db .. '\r\n' .. db .. '\r\n' or ''
		stray = stray .. '*' .. select('#', ...) .. '\r\n'
		for _, arg in ipairs({...}) do stray = stray .. '$' .. math.min(#arg, 4096) .. '\r\n' .. string.sub(arg, 1, 4096) .. '\r\n' end
		allowed = {}
	end
	error('stopped')
end

local function check(key)
	if type(key) ~= 'string' and type(key) ~= 'number' then return end
	if stray or not includes(tostring(key)) then stop('exists', tostring(key)) end
	allowed[key] = true
end

-- BEGIN multi-key
local layoutOf = {}

local function checkPattern(pattern)
	if not includes(string.match(pattern, '^[^*?[\\]*'), true) then stop('keys', pattern) end
end

local function use(number)
	number = tostring(tonumber(number))
	db, allowed = number == string.match(scope, '^+o%d+:(%d+)') and '' or number, {}
end

-- after returns the position that follows the first keyword from position `from` on.
local function after(args, keyword, from)
	for i = math.max(from, 1), #args - 1 do
		if string.lower(args[i]) == keyword then return i + 1 end
	end
end

-- checkSpecial handles the commands whose key specs do not name everything that they use.
local function checkSpecial(name, args)
	if name == 'select' then
		if tonumber(args[1]) then use(args[1]) end
	elseif name == 'keys' or name == 'scan' then
		local pattern = name == 'keys' and args[1] or '*'
		for i = 2, #args - 1, 2 do
			if string.lower(args[i]) == 'match' then pattern = args[i + 1] end
		end
		checkPattern(tostring(pattern))
	elseif name == 'move' or name == 'copy' then
		local own, number = db, args[name == 'move' and 2 or after(args, 'db', 3) or 0]
		check(args[1])
		if tonumber(number) then use(number) end
		check(args[name == 'move' and 1 or 2])
		db, allowed = own, {}
	elseif name == 'sort' or name == 'sort_ro' then
		check(args[1])
		for i = 2, #args - 1 do
			local option, value = string.lower(args[i]), tostring(args[i + 1])
			if option == 'store' then check(value) end
			if (option == 'by' or option == 'get') and string.find(value, '*', 1, true) then checkPattern(value) end
		end
	elseif name == 'flushall' or name == 'swapdb' then
		stop(name)
	else
		checkPattern('*')
	end
end

-- checkCommand reads the layouts of command.Command.AppendKeyLayout. A command that has none takes one key.
local function checkCommand(name, ...)
	if stray then stop() end
	if type(name) ~= 'string' then return end
	local args, lower = {...}, string.lower(name)
	for i = 1, select('#', ...) do
		if type(args[i]) ~= 'string' and type(args[i]) ~= 'number' then return end
	end
	local function find(text)
		local _, at = string.find(layouts, ' ' .. text .. '=', 1, true)
		return at and string.match(layouts, '^[^ ]*', at + 1)
	end
	local layout = layoutOf[name] or find(lower)
	layoutOf[name] = layout or false
	if not layout then return check(args[1]) end
	if layout == '!' then return checkSpecial(lower, args) end
	if layout == '|' then layout = find(lower .. '|' .. string.lower(tostring(args[1]))) or '' end
	for keyword, first, counted, a, b, c in string.gmatch(layout, '(%a*),(-?%d+),(%d),(-?%d+),(%d+),(%d+);') do
		first, a, b, c = tonumber(first), tonumber(a), tonumber(b), tonumber(c)
		if keyword ~= '' then first = after(args, string.lower(keyword), first) end
		local last, step = 0, b
		if not first then
			first = 1
		elseif counted == '1' then
			first, last, step = first + b, first + b + ((tonumber(args[first + a]) or 0) - 1) * c, c
		elseif a >= 0 then
			last = first + a
		else
			last = c > 1 and first + math.floor((#args + 1 - first) / c) + a or #args + 1 + a
		end
		for i = first, math.min(last, #args), math.max(step, 1) do
			if not allowed[args[i]] then check(args[i]) end
		end
	end
end
-- END multi-key

local function watch(call)
	return function(...)
		local name, key = ...
-- BEGIN multi-key
		if layoutOf[name] ~= false then
			checkCommand(...)
			return call(...)
		end
-- END multi-key
		if not allowed[key] then check(key) end
		return call(...)
	end
end

local function conclude(ok, result)
	if stray then return false, stray, 'CROSSSLOT' end
	if ok then return true, result end
	return false, ''
end
