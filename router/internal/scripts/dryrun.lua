-- Follows checker.lua. A dry run executes a script's reads, and gives its writes plausible replies so that it goes on to name its other keys.

local function dryRun(run, keys, argv)
	-- strings holds what SET, DEL and the counters would have left, with false for a deleted key.
	local strings, taken, seen, calls, stale = {}, {}, {}, 0, 0
	local function readThrough(call, ...)
		local name, key = ...
		local value = strings[key]
		name = value ~= nil and select('#', ...) == 2 and lower(tostring(name))
		if name == 'get' then return value end
		if name == 'exists' then return value and 1 or 0 end
		return call(...)
	end
	local function read(...)
		local reply = readThrough(pcallOf, ...)
		return not (type(reply) == 'table' and reply.err) and reply
	end

	-- take reads what a pop would return after the earlier ones.
	local function take(range, key, count, fromEnd, ...)
		local from, size = taken[key] or 0, tonumber(count) or 1
		taken[key] = from + size
		if fromEnd then from = -from - size end
		return size > 0 and read(range, key, from, from + size - 1, ...) or {}
	end

	local steps = {incr = 1, incrby = 1, decr = -1, decrby = -1}
	-- These reply 1 if the result of a read is as stated.
	local tests = {setnx = {'exists', false}, del = {'exists', true}, unlink = {'exists', true}, expire = {'exists', true}, pexpire = {'exists', true},
		sadd = {'sismember', false}, srem = {'sismember', true}, hsetnx = {'hexists', false}, hdel = {'hexists', true}, zrem = {'zscore', true}}
	local function predict(name, key, ...)
		local second, third = ...
		if name == 'lmove' or name == 'rpoplpush' then name, second = lower(tostring(third)) == 'left' and 'lpop' or 'rpop', nil end
		if name == 'lpop' or name == 'rpop' then
			local list = take('lrange', key, second, name == 'rpop')
			return #list > 0 and (second and list or list[1])
		elseif name == 'zpopmin' or name == 'zpopmax' then
			return take(name == 'zpopmin' and 'zrange' or 'zrevrange', key, second, false, 'withscores')
		elseif name == 'spop' then
			return read('srandmember', key, ...)
		elseif name == 'sort' then
			return read('sort_ro', key, ...) or 1
		elseif name == 'getdel' or name == 'getset' or name == 'getex' then
			return read('get', key)
		elseif name == 'hincrby' then
			return (tonumber(read('hget', key, second)) or 0) + (tonumber(third) or 0)
		elseif steps[name] then
			local sum = (tonumber(read('get', key)) or 0) + steps[name] * (tonumber(second) or 1)
			strings[key] = textOf(sum)
			return sum
		elseif name == 'set' then
			local options = {}
			for _, option in ipairs({select(2, ...)}) do options[lower(option)] = true end
			local old, skips = options.get and read('get', key), (options.nx or options.xx) and (read('exists', key) == 1) == not options.xx
			if not skips then strings[key] = textOf(second) end
			if options.get then return old end
			return not skips and {ok = 'OK'}
		elseif tests[name] then
			local test, wanted = unpack(tests[name])
			local found = test == 'exists' and read(test, key) or read(test, key, second)
			if name == 'del' or name == 'unlink' then strings[key] = false end
			return (found and found ~= 0 or false) == wanted and 1 or 0
		end
		return 1
	end

	-- Without its writes, a loop may never end. So the run stops when it only repeats itself, or gets long.
	local function simulate(call)
		return function(...)
			current = nil
			local name, key, second = ...
			local writes, id = self.check(...), tostring(name) .. tostring(key) .. sub(tostring(second), 1, 64)
			calls, stale, seen[id] = calls + 1, seen[id] and stale + 1 or 0, true
			if calls > 1000 or stale > 16 and wrote and not writes or mode == 'k' and #report > 0 then
				partial = true
				stop()
			end
			if not writes then return readThrough(call, ...) end
			if current and isPermitted() then return predict(lower(name), select(2, ...)) end
			return call == pcallOf and {err = 'ERR rejected'} or error('rejected')
		end
	end
	local function copy(list)
		local own = {}
		for i, element in ipairs(list) do own[i] = element end
		return own
	end
	local function ignore() end
	pcall(run, {call = simulate(redis.call), pcall = simulate(pcallOf), log = ignore, set_repl = ignore}, copy(keys), copy(argv))
	if db ~= home then pcallOf('select', home) end
	if redis.setresp then redis.setresp(2) end
	db, wrote, self.stopped = home, false, outside
end

-- begin does what precedes the real run, and returns true if there is none.
function self.begin(run, keys, argv)
	if find(mode, '[drk]') then dryRun(run, keys, argv) end
	if outside or find(mode, '[rk]') then return true end
	report, reported, reportedDB, partial = {}, {}, home, false
	self.seesAll = reports
end

return self
