-- The beginning of every script: it follows the format of the keys that it works on, whatever its caller
-- believes, and leaves those of a later format alone. See `fence.rs`.
--
-- `has` and `Rule` do not exist at run time: `redis/rules.rs` replaces each use by a comparison of `format`.

local FORMAT_MAX = 8
-- How all keys begin that have the hash tag of KEYS[1].
local slot = string.match(KEYS[1], '^.-}:') or 'dsync:{' .. KEYS[1] .. '}:'
local format = tonumber(redis.call('GET', slot .. 'format')) or 0
if format > FORMAT_MAX then
  return redis.error_reply('DSYNCFORMAT the data has format ' .. format
    .. ', but this version of dsd supports formats up to ' .. FORMAT_MAX)
end

