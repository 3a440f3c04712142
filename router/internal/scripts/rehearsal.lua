-- Precedes probe.lua in a rehearsal, which the server runs read-only. A command that it refuses gets a plausible reply, so that the
-- script continues and names its other keys. Those replies can keep a loop from ending, hence the limit.

local pcallOf, calls = redis.pcall, 0
local reads = {
	lpop = {'lindex', 0}, rpop = {'lindex', -1}, rpoplpush = {'lindex', -1}, spop = {'srandmember'}, getdel = {'get'}, getset = {'get'}, getex = {'get'},
	zpopmin = {'zrange', 0, 0, 'withscores'}, zpopmax = {'zrange', -1, -1, 'withscores'}
}
local steps = {incr = 1, incrby = 1, decr = -1, decrby = -1}
-- These reply 1 if the result of a read, whose last argument is at the given position, is as stated.
local tests = {
	setnx = {'exists', 0, false}, del = {'exists', 0, true}, unlink = {'exists', 0, true}, expire = {'exists', 0, true}, pexpire = {'exists', 0, true},
	sadd = {'sismember', 1, false}, srem = {'sismember', 1, true}, hsetnx = {'hexists', 1, false}, hdel = {'hexists', 1, true}, zrem = {'zscore', 1, true}
}
local function rehearse(name, ...)
	calls = calls + 1
	if calls > 1000 then error('the rehearsal has ended') end
	local reply = pcallOf(name, ...)
	if type(reply) ~= 'table' or not reply.err then return reply end
	local key, second, side = ...
	name = string.lower(tostring(name))
	if name == 'lmove' then name = string.lower(tostring(side)) == 'left' and 'lpop' or 'rpop' end
	if reads[name] then return pcallOf(reads[name][1], key, unpack(reads[name], 2)) end
	if name == 'hincrby' then return (tonumber(pcallOf('hget', key, second) or 0) or 0) + (tonumber(side) or 0) end
	if steps[name] then return (tonumber(pcallOf('get', key) or 0) or 0) + steps[name] * (tonumber(second) or 1) end
	if name == 'set' then
		for _, option in ipairs({select(3, ...)}) do
			option = string.lower(option)
			if option == 'get' then return pcallOf('get', key) end
			if option == 'nx' or option == 'xx' then return (pcallOf('exists', key) == 1) == (option == 'xx') and {ok = 'OK'} end
		end
	end
	local test = tests[name]
	if not test then return 1 end
	local found = test[2] == 0 and pcallOf(test[1], key) or pcallOf(test[1], key, (select(test[2] + 1, ...)))
	return (found ~= false and found ~= 0) == test[3] and 1 or 0
end
local redis = setmetatable({call = rehearse, pcall = rehearse}, {__index = redis})
