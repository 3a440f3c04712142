-- Follows checker.lua. A dry run executes a script's reads, and gives its writes plausible replies so that it goes on to name its other keys.

-- dryRun returns how often EXISTS has found no key. The `assumed`-th of those keys is reported to exist.
local function dryRun(run, keys, argv, assumed)
	-- strings holds what SET, DEL and the counters would have left, with false for a deleted key. growth holds the changes in length.
	local strings, growth, taken, seen, calls, stale, missing = {}, {}, {}, {}, 0, 0, 0
	local function readThrough(call, ...)
		local name, key = ...
		local value = strings[key]
		name = select('#', ...) == 2 and lower(tostring(name)) or ''
		if name == 'get' and value ~= nil then return value end
		local reply = call(...)
		if type(reply) ~= 'number' then return reply end
		if find(name, '^[lhx]len$') or find(name, '^[sz]card$') then return (value == false and 0 or reply) + (growth[key] or 0) end
		if name ~= 'exists' then return reply end
		if value or (growth[key] or 0) > 0 or value == nil and reply == 1 then return 1 end
		missing = missing + 1
		return missing == assumed and 1 or 0
	end
	local function grow(key, by) growth[key] = (growth[key] or 0) + by end
	local function read(...)
		local reply = readThrough(pcallOf, ...)
		return not (type(reply) == 'table' and reply.err) and reply
	end

	-- take reads what a pop would return after the earlier ones.
	local function take(range, key, count, fromEnd, ...)
		local from, size = taken[key] or 0, tonumber(count) or 1
		taken[key] = from + size
		if fromEnd then from = -from - size end
		local list = size > 0 and read(range, key, from, from + size - 1, ...) or {}
		grow(key, -#list / (1 + select('#', ...)))
		return list
	end

	-- takeAny handles LMPOP and ZMPOP.
	local function takeAny(count, ...)
		local args = {...}
		local side, size = lower(args[count + 1]), args[count + 3]
		local range = side == 'min' and 'zrange' or side == 'max' and 'zrevrange'
		for i = 1, count do
			local list, scored = range and take(range, args[i], size, false, 'withscores') or take('lrange', args[i], size, side == 'right'), {}
			for j = 2, #list, 2 do scored[j / 2] = {list[j - 1], list[j]} end
			if #list > 0 then return {args[i], range and scored or list} end
		end
		return false
	end

	-- undelivered handles XREADGROUP on one stream.
	local function undelivered(group, _, option, count, ...)
		local key, id = select(-2, count, ...)
		for _, info in ipairs(read('xinfo', 'groups', key) or {}) do
			if info[2] == group and id == '>' then id = info[8] end
		end
		local entries = read('xrange', key, '(' .. id, '+', 'count', isOption(option, 'count') and count or 100) or {}
		return #entries > 0 and {{key, entries}}
	end

	local steps = {incr = 1, incrby = 1, decr = -1, decrby = -1}
	-- These reply 1 if the result of a read is as stated. A change in length may follow.
	local tests = {setnx = {'exists', false}, del = {'exists', true}, unlink = {'exists', true}, expire = {'exists', true}, pexpire = {'exists', true},
		sadd = {'sismember', false, 1}, srem = {'sismember', true, -1}, hset = {'hexists', false, 1}, hsetnx = {'hexists', false, 1},
		hdel = {'hexists', true, -1}, zadd = {'zscore', false, 1}, zrem = {'zscore', true, -1}}
	local function sum(old, step) return (tonumber(old) or 0) + (tonumber(step) or 0) end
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
			return sum(read('hget', key, second), third)
		elseif name == 'hincrbyfloat' then
			return tostring(sum(read('hget', key, second), third))
		elseif name == 'incrbyfloat' or name == 'zincrby' then
			return tostring(sum(name == 'zincrby' and read('zscore', key, third) or read('get', key), second))
		elseif name == 'lmpop' or name == 'zmpop' then
			return takeAny(key, ...)
		elseif name == 'xreadgroup' then
			return undelivered(...)
		elseif name == 'lpush' or name == 'rpush' then
			grow(key, select('#', ...))
			return read('llen', key)
		elseif steps[name] then
			local total = sum(read('get', key), steps[name] * (tonumber(second) or 1))
			strings[key] = textOf(total)
			return total
		elseif name == 'set' then
			local options = {}
			for _, option in ipairs({select(2, ...)}) do options[lower(option)] = true end
			local old, skips = options.get and read('get', key), (options.nx or options.xx) and (read('exists', key) == 1) == not options.xx
			if not skips then strings[key] = textOf(second) end
			if options.get then return old end
			return not skips and {ok = 'OK'}
		elseif tests[name] then
			local test, wanted, change = unpack(tests[name])
			local found = test == 'exists' and read(test, key) or read(test, key, name == 'zadd' and select(-1, ...) or second)
			local count = (found and found ~= 0 or false) == wanted and 1 or 0
			grow(key, count * (change or 0))
			if name == 'del' or name == 'unlink' then strings[key], growth[key] = false, nil end
			return count
		end
		return name == 'xadd' and '1-0' or name == 'bitfield' and {1} or 1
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
	return missing
end

-- begin does what precedes the real run, and returns true if there is none.
function self.begin(run, keys, argv)
	local missing = find(mode, '[drk]') and dryRun(run, keys, argv)
	-- The earlier commands of a transaction may create a key that the script looks for.
	for assumed = 1, find(mode, 'm') and math.min(missing, 4) or 0 do dryRun(run, keys, argv, assumed) end
	if outside or find(mode, '[rk]') then return true end
	report, reported, reportedDB, partial = {}, {}, home, false
	self.seesAll = reports
end

return self
