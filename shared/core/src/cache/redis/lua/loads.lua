-- The commands for marks and removals.

local INVALIDATIONS_MAX = 1024
local REMOVALS_MAX = 64

-- V, "p<prefix>" or "t<tag>"
local function invalidating(of)
  small()
  call('ZADD', V, call('HGET', S, 'version') or '0', of or ARGV[2])
  if call('ZCARD', V) > INVALIDATIONS_MAX then
    local dropped = tonumber(call('ZPOPMIN', V)[2])
    call('HSET', S, 'floor', integer(math.max(dropped, tonumber(call('HGET', S, 'floor')) or 0)))
  end
  return 1
end

-- B, id, the removal without its version, and its listings as for V
local function begin_removal()
  local known_as = call('HGET', base .. 'r', ARGV[2])
  if known_as then return { 'c', match(known_as, '^%d+') } end
  if #call('HGETALL', base .. 'r') >= 2 * REMOVALS_MAX then return { 'n' } end
  small()
  for at = 4, #ARGV do invalidating(ARGV[at]) end
  call('HSET', base .. 'r', ARGV[2], known().version .. ' ' .. ARGV[3])
  return { 'c', known().version }
end

-- D, id
local function end_removal()
  call('HDEL', base .. 'r', ARGV[2])
  return 1
end

-- C, key, id, lease, limit
local function claim()
  local name, record = ARGV[2], base .. 'k:' .. ARGV[2]
  local serving, epoch = unpack(call('HMGET', S, 'serving', 'epoch'))
  if not serving or serving ~= epoch then return { 'x' } end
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

