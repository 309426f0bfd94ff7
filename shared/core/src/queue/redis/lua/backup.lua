-- Registers a running backup with one partition. `backup.rs` has the protocol.
-- ARGV: begin|renew|end, the id of the backup, its life in ms. Returns 0 if a backup that is renewed has lapsed.
local step, backup, life = ARGV[1], ARGV[2], tonumber(ARGV[3])
local NEVER = 2 ^ 47
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)

local function for_kept_jobs(command, ...)
  for _, name in ipairs(redis.call('ZRANGE', NAMES, 0, -1)) do
    redis.call(command, slot .. name .. ':F' .. backup, ...)
  end
end

-- A full Redis refuses only the first write of a script, and only one that takes memory.
redis.call('HDEL', BACKUPS, '')
local all, begun = redis.call('HGETALL', BACKUPS), nil
for at = 1, #all, 2 do
  local pushed_by, ends = struct.unpack('>I6I6', all[at + 1])
  if ends <= now then
    redis.call('HDEL', BACKUPS, all[at])
  elseif all[at] == backup then
    begun = math.min(pushed_by, now)
  end
end

if step == 'end' then
  redis.call('HDEL', BACKUPS, backup)
  for_kept_jobs('UNLINK')
  return 1
end
if step == 'renew' and not begun then return 0 end
redis.call('HSET', BACKUPS, backup, struct.pack('>I6I6', step == 'begin' and NEVER or begun, now + life))
redis.call('PEXPIRE', BACKUPS, life)
if step == 'renew' then for_kept_jobs('PEXPIRE', life) end
return 1
