-- Follows checker.lua in place of dryrun.lua. It runs one pass of a Relay, which relay.go describes.

local pack, unpackReply, guessing = cmsgpack.pack, cmsgpack.unpack, find(mode, 'g')
-- These hold packed replies by the ID of their command. left counts those in done that this pass has yet to use.
local done, expected, fresh, left = {}, {}, {}, 0
for _, one in ipairs(scopes.replies) do
	for id, reply in pairs(unpackReply(one[3])) do
		if one[2] == 'e' then expected[id] = reply else done[id], left = reply, left + 1 end
	end
end
-- All passes must get the same random numbers. Before Redis 7, all calls do.
if redis.acl_check_cmd then math.randomseed(next(scopes.replies.t) + 0) end
local inOrder = not guessing and not next(expected)
local counts, calls, foreign, isForeign, status, away, predicted, changed = {}, 0, {}, {}, '='

local function halt(why)
	status = why
	stop()
end

function note(verb, key, inside)
	if inside or not isPermitted() then return end
	if verb ~= 'get' and verb ~= 'del' or db ~= home then halt('x') end
	if not isForeign[key] then foreign[#foreign + 1], isForeign[key] = key, true end
	away = true
end

local function answer(call, packed)
	local reply = unpackReply(packed)
	if call ~= pcallOf and type(reply) == 'table' and reply.err then error(redis.acl_check_cmd and reply or reply.err, 0) end
	return reply
end

-- list asks the node for the keys of all groups.
local function list(call, id, name, ...)
	if expected[id] then return answer(call, expected[id]) end
	local args, reply = {...}, pcallOf(name, ...)
	if type(reply) == 'table' and reply.err then return nil, {name, ...} end
	local pattern, kind = name == 'keys' and args[1] or '*', ''
	for i = 2, #args - 1, 2 do
		if isOption(args[i], 'type') then kind = args[i + 1] end
		if isOption(args[i], 'match') then pattern = args[i + 1] end
	end
	foreign = {id, name, textOf(pattern), textOf(kind)}
	halt('l')
end

-- guess runs a read, and predicts the reply to a change of a TTL. It gives up if a reply may be different in the real run.
local function guess(name, writes, _, key, ttl, option)
	if not find(mode, 'w') then return end
	if find(name, 'ttl') or find(name, 'time') or find(name, 'rand') or name == 'object' or name == 'dump' then halt('u') end
	if not writes then return end
	if not find(name, '^p?expire$') or option or not find(textOf(ttl) or '', '^[1-9]%d*$') or not isPermitted() then halt('u') end
	predicted = true
	return pcallOf('exists', key) == 0 and 0 or 1
end

-- A guess repeats the last real reply to a command of that name, which the script has survived. The room for such guesses is the length
-- of the lists that the script can loop over. Beyond that, the key counts as missing, so that a search for the first missing key ends.
local lastReply, repeated, room = {}, {}, #KEYS + #ARGV
local function keep(name, packed, reply)
	if type(reply) == 'table' then room = room + #reply + (name == 'scan' and #reply[2] or 0) end
	if type(reply) ~= 'table' or not reply.err then lastReply[name] = packed end
	return reply
end

local listings = {keys = true, scan = true, dbsize = true, randomkey = true}

-- send answers one command. A part of a command on several keys does not stop the pass, so that the other parts can run.
local function send(call, name, isPart, ...)
	local id = pack(...)
	if #id > 128 then id = ':' .. redis.sha1hex(id) end
	counts[id], calls = (counts[id] or 0) + 1, calls + 1
	id = counts[id] .. id
	if done[id] then
		left = left - 1
		return keep(name, done[id], answer(call, done[id]))
	end
	if guessing and calls > 200000 then halt('u') end
	if inOrder and left > 0 and not isPart then halt('d') end
	if listings[name] then return list(call, id, name, select(2, ...)) end
	if name == 'select' then halt('x') end
	away = false
	local writes = self.check(...)
	local reply = guessing and guess(name, writes, ...)
	if away then
		status = '-'
		if expected[id] then return answer(call, expected[id]) end
		repeated[name] = (repeated[name] or 0) + 1
		if guessing and lastReply[name] and repeated[name] <= room then return unpackReply(lastReply[name]) end
		if guessing then return reply or call(...) end
		if not isPart then stop() end
		return nil
	end
	reply, changed = reply or pcallOf(...), changed or writes
	fresh[id] = pack(reply)
	return keep(name, fresh[id], reply), type(reply) == 'table' and reply.err and {...}
end

local steps = {mget = 1, exists = 1, touch = 1, del = 1, unlink = 1, mset = 2}

-- relay returns the reply to a command. If it has failed, the second result is the command to repeat for the server's own error.
function self.relay(call, ...)
	if self.stopped then stop() end
	local verb, count = ..., select('#', ...)
	local name = lower(tostring(verb))
	local step = steps[name]
	if not step or count <= 1 + step or (count - 1) % step ~= 0 then return send(call, name, false, ...) end
	local args, values, total, missing = {...}, {}, 0
	current = args
	if not isPermitted() then return nil, args end
	for i = 2, count, step do
		local reply, failed = send(call, name, true, verb, unpack(args, i, i + step - 1))
		if reply == nil then
			missing = true
		elseif type(reply) == 'number' then
			total = total + reply
		elseif reply.err then
			return reply, failed
		else
			values[i - 1] = reply[1]
		end
	end
	if missing then stop() end
	return name == 'mget' and values or name == 'mset' and {ok = 'OK'} or total
end

function self.begin() end

local finishError = self.finish
function self.finish(_, ok, result, line)
	if not ok and not self.stopped then
		if not guessing and status == '=' then return finishError(false, ok, result, line) end
		-- A guess, or an expected reply, may have caused the error.
		self.stopped, status = true, status == '=' and 'u' or status
	end
	if status == '=' and left > 0 and not guessing then status = 'd' end
	return {nonce, status .. (predicted and 'p' or changed and 'w' or '-'), next(fresh) and pack(fresh) or '', foreign, status == '=' and result}
end

return self
