-- Runs the function `script` with an API that sees its commands. wrapper.go defines `script` and `newChecker`.
-- This part runs in every call, so it only lets common commands on keys of the scope pass, and leaves the rest to checker.lua.
-- The code is joined into one line, so comments take whole lines. A section from IF to END is omitted unless the script needs it.
-- The function specialize replaces DECLARED, WRITES_ONE, READS_ONE and OTHERS.

local keys, argv, find, type = KEYS, ARGV, string.find, type
local n = #argv
local prefix, pattern, plan, mode = argv[n - 3], argv[n - 2], argv[n - 1], argv[n]
argv[n], argv[n - 1], argv[n - 2], argv[n - 3] = nil
-- known has the keys that are in the scope. It starts with those that the script takes from KEYS.
local known, tagged = {DECLARED}, find(prefix, '}', 1, true)
local checker, wrote

local function isNear(key)
	if checker and checker.seesAll or type(key) ~= 'string' then return end
	if find(key, prefix, 1, true) == 1 and (tagged or not find(key, '{', 1, true)) or find(key, pattern) then
		known[key] = true
		return true
	end
end

local function watch(call)
	return function(...)
		local name, key, second = ...
		if WRITES_ONE then
			if known[key] or isNear(key) then
				wrote = true
				return call(...)
			end
		elseif READS_ONE then
			if known[key] or isNear(key) then return call(...) end
		else
			-- This sets last to the position of a common command's last key.
			local last, writes
			OTHERS
			local args, passes = last and second and {...}, last and (last == 1 or known[key] or isNear(key))
			for i = 3, passes and args and math.min(last, #args) or 0 do passes = passes and (known[args[i]] or isNear(args[i])) end
			if passes then
				wrote = wrote or writes
				return call(...)
			end
		end
		checker = checker or newChecker(plan, mode)
		checker.check(...)
		if checker.seesAll then known = {} end
		return call(...)
	end
end

local function run(api, keys, argv)
	if not api then
		api, keys, argv = {call = watch(redis.call)}, KEYS, ARGV
		-- IF pcall
		api.pcall = watch(redis.pcall)
		-- END
	end
	-- IF api
	setmetatable(api, {__index = redis})
	-- END
	local pcall, xpcall, coroutine, G, loadstring, load, getfenv = pcall, xpcall, coroutine
	-- IF exposed
	for name, value in pairs(redis) do api[name] = rawget(api, name) or value end
	-- END
	-- IF catches
	-- A script must not survive being stopped, or a loop around pcall would never end.
	local function pass(ok, ...)
		if checker and checker.stopped then error('stopped') end
		-- END
		-- IF catches library
		if not ok and type((...)) == 'string' then return ok, (string.gsub(..., '^user_script:', 'user_function:')) end
		-- END
		-- IF catches
		return ok, ...
	end
	local function guard(catch) return function(...) return pass(catch(...)) end end
	pcall, xpcall, coroutine = guard(pcall), guard(xpcall), setmetatable({resume = guard(coroutine.resume)}, {__index = coroutine})
	-- END
	-- IF reflects
	G = setmetatable({}, {__index = _G, __newindex = _G})
	function loadstring(code, name)
		local f, failure = _G.loadstring(code, name)
		if not f then return f, failure end
		f = _G.loadstring('local redis,server,KEYS,ARGV,pcall,xpcall,coroutine,_G,loadstring,load,getfenv=... return function(...) ' .. code .. '\nend', name or code)
		return f(api, rawget(G, 'server'), keys, argv, pcall, xpcall, coroutine, G, loadstring, load, getfenv)
	end
	function load(read, name)
		local code = ''
		for piece in read do
			if piece == '' then break end
			code = code .. piece
		end
		return loadstring(code, name or '=(load)')
	end
	function getfenv(f)
		local env = _G.getfenv(type(f) == 'function' and f or 0)
		return env == _G and G or env
	end
	local own = {redis = api, server = api, KEYS = keys, ARGV = argv, pcall = pcall, xpcall = xpcall, coroutine = coroutine, _G = G,
		loadstring = loadstring, load = load, getfenv = getfenv}
	for name, value in pairs(_G) do rawset(G, name, own[name] or value) end
	-- END
	-- IF library
	local wanted, callback = string.match(plan, '^%w+ ([%w_]*)')
	function api.register_function(name, f)
		if type(name) == 'table' then name, f = name.function_name, name.callback end
		if name == wanted then callback = f end
	end
	script(api, api, nil, nil, pcall, xpcall, coroutine, G, loadstring, load, getfenv)
	do return callback(keys, argv) end
	-- END
	return script(api, api, keys, argv, pcall, xpcall, coroutine, G, loadstring, load, getfenv)
end

if mode ~= 'f' then
	checker = newChecker(plan, mode)
	if checker.begin(run, KEYS, argv) then return checker.finish(false, true) end
	if checker.seesAll or find(mode, 'u') then known = {} end
	-- IF relay
	function watch(call)
		return function(...)
			local reply, failed = checker.relay(call, ...)
			if failed then return call(unpack(failed)) end
			return reply
		end
	end
	-- END
end

-- line is where the script failed, or 0 if a tail call has removed its frame.
local line
local ok, result = xpcall(run, function(failure)
	local function lineAt(level) return tonumber(string.match(select(2, pcall(error, '', level + 2)), ':(%d+): $')) end
	local own = lineAt(1)
	line = lineAt(2) or lineAt(3) or 0
	if line == own then line = lineAt(2) ~= own and lineAt(4) or 0 end
	return failure
end)
if ok and not checker then return result end
result = (checker or newChecker(plan, mode)).finish(wrote, ok, result, line)
if ok or checker and checker.stopped then return result end
error(result, 0)
