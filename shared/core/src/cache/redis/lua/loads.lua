-- The commands for marks.

local INVALIDATIONS_MAX = 1024

-- V, "p<prefix>" or "t<tag>"
local function invalidating()
  if not fenced then return 1 end
  small()
  call('ZADD', V, call('HGET', S, 'version') or '0', ARGV[2])
  if call('ZCARD', V) > INVALIDATIONS_MAX then
    local dropped = tonumber(call('ZPOPMIN', V)[2])
    call('HSET', S, 'floor', integer(math.max(dropped, tonumber(call('HGET', S, 'floor')) or 0)))
  end
  return 1
end

-- C, key, id, lease, limit
local function claim()
  local name, record = ARGV[2], base .. 'k:' .. ARGV[2]
  local serving, epoch = unpack(call('HMGET', S, 'serving', 'epoch'))
  if not fenced or not serving or serving ~= epoch then return { 'x' } end
  local mark, held = mark_of(name), call('HMGET', record, 'n', 'z')
  if (held[1] and ttl_of(record, held[2])) or (mark.ticket and mark.holder ~= ARGV[3]) then return { 'n' } end
  local is_new = not mark.ticket
  mark.ticket, mark.holder, mark.load_end = mark.ticket or next_version(), ARGV[3], now + ARGV[4]
  local before, after = sizes(name, mark)
  local full = lacks_room(name, before, after, ARGV[5]) or save(name, mark)
  if full then return full end
  if is_new then call('HSET', S, 'version', mark.ticket) end
  return { 'c', mark.ticket }
end

-- N, key, ticket, lease
local function renew_load()
  local mark = mark_of(ARGV[2])
  if mark.ticket ~= ARGV[3] then return 0 end
  mark.ticket, mark.load_end = ARGV[4] ~= '0' and mark.ticket, now + ARGV[4]
  save(ARGV[2], mark)
  return 1
end

-- X, key
local function clear_fence()
  local mark = mark_of(ARGV[2])
  local had = mark.fence and 1 or 0
  mark.fence = nil
  save(ARGV[2], mark)
  return had
end

