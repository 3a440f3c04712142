-- Runs the function `script`. It follows probe.lua or fence.lua, which define two functions: `watch` wraps redis.call, and `conclude`
-- returns either true and the reply, or false and the report that goes with the script's error.

local api = setmetatable({call = watch(redis.call), pcall = watch(redis.pcall)}, {__index = redis})

-- line is where the script failed, or 0 if a tail call has removed its frame.
local line = 0
local function lineAt(level) return tonumber(string.match(select(2, pcall(error, '', level + 2)), ':(%d+): $')) end
local ok, result = xpcall(function() return script(api, api) end, function(failure)
	local own = lineAt(1)
	line = lineAt(2) or lineAt(3) or 0
	if line == own then line = lineAt(2) ~= own and lineAt(4) or 0 end
	return failure
end)

local replies, reply, instead = conclude(ok, result)
if replies then return reply end
local mark = ' codis-probe:' .. line .. ':' .. string.gsub(reply, '.', function(c) return string.format('%02x', string.byte(c)) end) .. ';'
if instead then return {err = instead .. mark} end
if type(result) == 'string' then
	result = result .. mark
elseif type(result) == 'table' and type(result.err) == 'string' then
	result.err = result.err .. mark
end
error(result, 0)
