-- Follows `format.lua` in every script but the fence. The caller fences these keys, and tries again.

local FORMAT_MIN = 7
if format < FORMAT_MIN then
  return redis.error_reply('DSYNCUNFENCED its keys were emptied, or have an earlier format')
end
