-- Fences and loads: see `marks.rs`.

local FENCE_MS = 3600000
-- Marks that one sweep removes.
local MARKS_SWEPT = 500
local PINNED_PERCENT = 50
local PINNED_PERCENT_MAX = 75
local SHORT_TTL_MAX_MS = 3600000

local function cost_of_mark(name)
  return 260 + 2 * allocated(#name + 8)
end

-- The memory that a key has for its mark now, and would have for this one.
local function sizes(name, mark)
  local is_there = mark.fence or mark.ticket
  if not (is_there or mark.stored) then return 0, 0 end
  local bytes = cost_of_mark(name)
  return mark.stored and bytes or 0, is_there and bytes or 0
end

-- Stores a mark. If it is new and Redis is full, gives the answer for that.
local function save(name, mark)
  local before, after = sizes(name, mark)
  if after > 0 then
    local fence_end = mark.fence and mark.fence_end and integer(mark.fence_end) or ''
    local load = mark.ticket and mark.ticket .. ' ' .. integer(mark.load_end) .. ' ' .. mark.holder or '  '
    if before > 0 then small() end
    has_marks = true
    local done = pcall('HSET', M, name, (mark.fence or '') .. ' ' .. fence_end .. ' ' .. load)
    if is_error(done) then return refused(done) end
    if mark.fence and not mark.fence_end then
      call('ZREM', W, name)
    else
      call('ZADD', W, integer(math.max(tonumber(fence_end) or 0, mark.ticket and mark.load_end or 0)), name)
    end
  elseif before > 0 then
    call('HDEL', M, name)
    call('ZREM', W, name)
  end
  account(after - before, true)
end

-- Makes the fence outlive a key that ends at this time, or never.
local function outlive(mark, at)
  mark.fence_end = at and at + FENCE_MS
end

-- Removes marks of which nothing is left, but for that of the key in hand.
local function sweep_marks(but)
  for _, name in ipairs(call('ZRANGEBYSCORE', W, '-inf', integer(now), 'LIMIT', 0, MARKS_SWEPT)) do
    if name ~= but then save(name, { stored = true }) end
  end
end

-- The answer if a key that counts for `before` bytes cannot grow to `after`.
local function lacks_room(name, before, after, limit)
  if after <= before or limit == '0' then return end
  local policy = known().policy
  if policy ~= 'evict' and policy ~= 'refuse' then return end
  local free = tonumber(limit) - known().bytes
  if grown + after - before <= free then return end
  sweep(SWEEP_MANY)
  sweep_marks(name)
  if grown + after - before <= free then return end
  if policy == 'evict' then return { 'r', integer(after) } end
  return { 'f', integer(tonumber(limit) - free + grown), limit }
end

-- Whether locks and marks take this share of the cache, without those that have expired.
local function do_pins_take(percent, name, limit)
  if limit == '0' or known().policy ~= 'evict' then return false end
  local free = math.floor(limit / 100) * percent - (call('HGET', S, 'pinned') or 0)
  if pinned < free then return false end
  sweep(SWEEP_MANY)
  sweep_marks(name)
  return pinned >= free
end

-- Whether "p<prefix>", "o<prefix>" or "t<tag>" selects a key with these tags.
local function selects(of, name, tags)
  local kind, text = sub(of, 1, 1), sub(of, 2)
  if kind == 't' then return find('\n' .. tags .. '\n', '\n' .. text .. '\n', 1, true) end
  return (sub(name, 1, #text) == text) == (kind == 'p')
end

-- Whether an invalidation since this ticket may cover a key with these tags.
local function is_invalidated(ticket, name, tags)
  if (tonumber(call('HGET', S, 'floor')) or 0) >= tonumber(ticket) then return true end
  for _, of in ipairs(call('ZRANGEBYSCORE', V, ticket, '+inf')) do
    if selects(of, name, tags) then return true end
  end
end

-- Whether a removal takes this version of a key: see `removal.rs`.
local removals
local function is_being_removed(name, tags, version)
  removals = removals or call('HGETALL', base .. 'r')
  for at = 2, #removals, 2 do
    if tonumber(version) <= tonumber(match(removals[at], '^%d+')) then
      for of in gmatch(removals[at], '\n([^\n]+)') do
        if selects(of, name, tags) then return true end
      end
    end
  end
end

