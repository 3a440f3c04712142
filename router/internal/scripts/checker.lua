-- The body of newChecker, with dryrun.lua or relay.lua. It finds the keys of any command, and compares them with the call's scope.
-- Plan in wrapper.go describes the arguments, and describeCommands the string `commands`.

local plan, mode = ...
local find, match, sub, lower, pcallOf = string.find, string.match, string.sub, string.lower, redis.pcall
local nonce, home, at = match(plan, '^(%w+) [%w_]* (%d+) ()')
local fenced, tracks, reports = find(mode, 'f'), find(mode, 't'), find(mode, '[srkt]')
local self, db, scopes, scope = {}, home, {}
while at <= #plan do
	local sign, kind, length, start = match(plan, '^(.)(.)(%d+):()', at)
	at = start + length
	local one = {sign == '+', kind, sub(plan, start, at - 1), at}
	if kind == 'd' then
		scope = {k = {}, t = {}, p = {}, lengths = {}}
		scopes[one[3]] = scope
	else
		-- Keys, tags and prefixes can be many, so they have an index. The list has all other entries, and the exclusions.
		if scope[kind] then scope[kind][one[3]] = scope[kind][one[3]] or one end
		if kind == 'p' then scope.lengths[#one[3]] = true end
		if not scope[kind] or not one[1] then scope[#scope + 1] = one end
	end
end

local function starts(text, prefix) return sub(text, 1, #prefix) == prefix end
local function tagOf(key) return match(key, '^[^{]*{([^}]*)}') end

-- includes is topology.Scope.Includes, or IncludesAll for a prefix.
local function includes(key, isPrefix)
	local tag = tagOf(key)
	if tag then isPrefix = false else tag = key end
	local scope = scopes[db]
	if not scope then return false end
	local first, byTag = not isPrefix and scope.k[key], not isPrefix and scope.t[tag]
	if not first or byTag and byTag[4] < first[4] then first = byTag end
	for length in next, scope.lengths do
		local one = scope.p[sub(tag, 1, length)]
		if one and (not first or one[4] < first[4]) then first = one end
	end
	for i = 1, isPrefix and first and #scope or 0 do
		local one = scope[i]
		if one[4] < first[4] and not one[1] and starts(one[3], key) then return false end
	end
	return first and first[1]
end

-- isCleared reports whether no key that matches a pattern can have left the scope by its hash tag.
local function isCleared(pattern)
	if scopes[db].p[''] then return true end
	for _, one in ipairs(scopes[db]) do
		local kind, text = one[2], one[3]
		if kind == 'l' and (text == pattern or find(text, '^[^*?[\\]*%*$') and starts(pattern, sub(text, 1, -2))) then return true end
	end
end

-- The report lists commands that use the same keys as the script. It has a few of the keys in the scope, or all for CLIENT TRACKING.
local report, reported, reportedDB, room, partial, wrote, outside, listed = {}, {}, home, 32
local function add(verb, arg)
	if db ~= reportedDB then
		reportedDB = db
		add('select', db)
	end
	if #arg > 4096 then arg, partial = match(arg, '^[^{]*({[^}]*})') or sub(arg, 1, 4096), partial or tracks end
	report[#report + 1] = '*2\r\n$' .. #verb .. '\r\n' .. verb .. '\r\n$' .. #arg .. '\r\n' .. arg .. '\r\n'
end

-- current is the command that is being checked, and reads is set if it only reads.
local current, reads

-- isPermitted asks the server once per command, because the server examines all its keys.
local function isPermitted()
	if current.permitted == nil then
		local ok, permitted = pcall(redis.acl_check_cmd or type, unpack(current))
		local reason = not ok and lower(tostring(type(permitted) == 'table' and permitted.err or permitted))
		current.permitted = ok and permitted ~= false or not ok and not find(reason, 'invalid command') and not find(reason, 'must be strings')
	end
	return current.permitted
end

-- note handles one access. The server itself rejects a command that the caller may not run, which must reveal nothing.
local function note(verb, arg, inside)
	if not inside and not isPermitted() then return end
	if not inside and fenced then
		if not outside then report, reportedDB, outside = {}, home, true end
	else
		local id = reports and db .. verb .. (not tracks and tagOf(arg) or arg)
		if not id or reported[id] or inside and room <= 0 and not tracks and verb ~= 'keys' then return end
		reported[id], room = true, room - 1
	end
	if #report < 1000 then add(verb, arg) else partial = true end
end

local function useKey(key)
	if key then note(reads and 'get' or 'del', key, includes(key)) end
end

-- usePattern handles KEYS and SCAN. A SCAN that continues was checked when it started.
local function usePattern(pattern, continues)
	local prefix = match(pattern, '^[^*?[\\]*')
	listed = true
	if tagOf(prefix) then return useKey(prefix) end
	local inside = includes(prefix, true)
	if inside and continues then return useKey(prefix) end
	note('keys', pattern, inside and isCleared(pattern))
end

local function isOption(arg, name) return lower(match(arg, '^%Z*')) == name end

local function useSort(args)
	useKey(args[1])
	for i = 2, #args - 1 do
		local head, tail = match(args[i + 1], '^([^*]*)%*(.*)')
		if isOption(args[i], 'store') then
			useKey(args[i + 1])
		elseif head and (isOption(args[i], 'by') or isOption(args[i], 'get')) then
			usePattern(head .. '*', true)
			for _, element in ipairs(tagOf(head) and {} or pcallOf(redis.acl_check_cmd and 'sort_ro' or 'sort', args[1], 'by', 'nosort')) do
				local key = head .. element .. (match(tail, '^(.-)%->.') or tail)
				if tracks or tagOf(key) then useKey(key) end
			end
		end
	end
end

-- useSpecial handles the commands whose key specs do not name everything that they use.
local function useSpecial(name, args)
	local function option(wanted, from, step, value)
		for i = from, #args - 1, step do
			if isOption(args[i], wanted) then value = args[i + 1] end
		end
		return value
	end
	if name == 'select' then
		if pcallOf(name, args[1]).ok then db = args[1] end
		self.seesAll = true
	elseif name == 'keys' then
		usePattern(args[1])
	elseif name == 'scan' then
		usePattern(option('match', 2, 2, '*'), find(args[1], '[1-9]'))
	elseif name == 'move' or name == 'copy' then
		local own = db
		useKey(args[1])
		db = name == 'move' and args[2] or option('db', 3, 1, db)
		if find(db, '^%d+$') then useKey(args[name == 'move' and 1 or 2]) end
		db = own
	elseif name == 'sort' or name == 'sort_ro' then
		useSort(args)
	elseif name == 'flushall' or name == 'swapdb' then
		note(name, '')
	elseif find(' pubsub slowlog commandlog lastsave memory ', ' ' .. name .. ' ', 1, true) then
		if fenced or name == 'pubsub' then error(string.upper(name) .. ' is not supported in scripts by this proxy, because it would describe only one server', 0) end
	else
		usePattern('*')
	end
end

-- useKeys reads a layout of command.Command.AppendKeyLayout.
local function useKeys(layout, args)
	for keyword, from, counted, a, b, c in string.gmatch(layout, '(%a*),(-?%d+),(%d),(-?%d+),(%d+),(%d+);') do
		from, a, b, c = tonumber(from), tonumber(a), tonumber(b), tonumber(c)
		local first, last, step = keyword == '' and from, 0, b
		for i = math.max(from, 1), first and 0 or #args - 1 do
			if isOption(args[i], lower(keyword)) and (not first or a == 0) then first = i + 1 end
		end
		if not first then
			first = 1
		elseif counted == '1' then
			first, last, step = first + b, first + b + ((tonumber(args[first + a]) or 0) - 1) * c, c
		elseif a >= 0 then
			last = first + a
		else
			last = c > 1 and first + math.floor((#args + 1 - first) / c) + a or #args + 1 + a
		end
		for i = first, math.min(last, #args), math.max(step, 1) do useKey(args[i]) end
	end
end

-- describe returns a command's arity, whether it only reads, and its layout. An unlisted command counts as a write to one key.
local described = {}
local function describe(name)
	if not described[name] then
		local _, at = find(commands, ' ' .. lower(name) .. '=', 1, true)
		local arity, class, layout = match(at and commands or '-2w1', '^(-?%d+)(.)([^ ]*)', (at or 0) + 1)
		described[name] = {tonumber(arity), class == 'r', layout}
	end
	return unpack(described[name])
end

-- textOf converts an argument as the server does, which differs from tostring.
local function textOf(arg)
	if type(arg) ~= 'number' then return type(arg) == 'string' and arg end
	local text = (arg % 1 ~= 0 or arg >= 1e6 or arg <= 0 and 1 / arg < 0) and pcallOf('echo', arg)
	return type(text) == 'string' and text or string.format('%.17g', arg)
end

local function stop()
	self.stopped, self.seesAll = true, true
	error('stopped')
end

-- check stops the script if a command would leave a fence. It returns true for a write that the server may accept.
function self.check(...)
	if self.stopped then stop() end
	local name, key = ...
	if type(name) ~= 'string' then return end
	local count, arity, layout = select('#', ...)
	arity, reads, layout = describe(name)
	if layout == '|' then arity, reads, layout = describe(name .. '|' .. tostring(key)) end
	if arity > 0 and count ~= arity or count < -arity then return not reads end
	current = {...}
	if layout == '1' then
		useKey(textOf(key))
	elseif layout ~= '' then
		local args = {}
		for i = 2, count do
			args[i - 1] = textOf(current[i])
			if not args[i - 1] then return end
		end
		if layout == '!' then useSpecial(lower(name), args) else useKeys(layout, args) end
	end
	if outside then stop() end
	wrote = wrote or not reads
	return not reads
end

-- finish returns the reply, or the error to raise. Wrapper.Unwrap reads it.
function self.finish(wroteBefore, ok, result, line)
	if ok and not reports and not outside then return result end
	local text, replies = table.concat(report), ok or outside
	if not replies and #text > 16384 then text, partial = sub(text, 1, 16384), true end
	text = (outside and 's' or '-') .. ((wrote or wroteBefore) and 'w' or '-') .. (partial and 'p' or '-') .. (listed and 'l' or '-') .. text
	if replies then return {nonce, text, result} end
	local mark = ' ' .. nonce .. ':' .. (line or 0) .. ':' .. string.gsub(text, '.', function(c) return string.format('%02x', string.byte(c)) end) .. ';'
	if type(result) == 'string' then return result .. mark end
	if type(result) == 'table' and type(result.err) == 'string' then result.err = result.err .. mark end
	return result
end
