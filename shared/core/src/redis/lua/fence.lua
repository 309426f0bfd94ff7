-- Fences the keys of one hash tag: see `fence.rs`.
-- KEYS: those that earlier scripts look at first. ARGV: the format, and the new last part of each key.

if format >= tonumber(ARGV[1]) then return 0 end
local call = redis.call
local MOVED = 'moved in format 3'
-- A full Redis refuses only the first write of a script, and only one that takes memory.
call('DEL', slot .. 'format')
if format < 3 then
  for n, key in ipairs(KEYS) do
    -- In a Redis Cluster one more key is named, which is never there.
    if ARGV[n + 1] then
      local kind = call('TYPE', key).ok
      if kind ~= 'none' and kind ~= 'string' then call('RENAME', key, slot .. ARGV[n + 1]) end
      call('SET', key, MOVED)
    end
  end
  for _, queue in ipairs(call('ZRANGE', slot .. 'names', 0, -1)) do
    local key = slot .. queue .. ':c'
    local counters = call('HGET', key, 's')
    if counters and counters ~= MOVED then call('HSET', key, 'S', counters, 's', MOVED) end
  end
end
call('SET', slot .. 'format', ARGV[1])
return 1
