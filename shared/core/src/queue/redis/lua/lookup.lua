-- Reads of all about jobs, of settings and of schedules; and the way through a read.

-- Jobs and bytes after which a page of a scan ends.
local SCAN_PAGE = 250
local SCAN_BYTES = 262144
-- Bytes of a cursor after which it takes note of no further job.
local CURSOR_BYTES = 131072
local SCHEDULES_PAGE = 100

-- A view with what else there is: the token of its lease, and its EXTRA. The number of bytes that is sent.
local function details(found)
  local id, state = found[1], found[2]
  local value = call('HGET', base .. (state == 'x' and 'v' or 'u'), id)
  local extra = value and cmsgpack.unpack(value) or {}
  local held = state == 'l' and call('HGET', W, id)
  local is_instant = extra.at and state == 'z' and tonumber(call('ZSCORE', Z, member_of(found[3], id))) == extra.at
  return {
    found, held and sub(held, 1, 8), extra.group or false, extra.waiting and 1 or 0, extra.timeout or 0,
    extra.retention or -1, extra.ttl or -1, is_instant and extra.at or -1, extra.progress or false,
    extra.cancelled and 1 or 0, extra.successor and 1 or 0
  }, 256 + #found[3] + #(found[4] or '') + #(found[7] or '') + #(value or '')
end

local function is_remembered(id)
  local slices = call('HGET', C, 'd') or ''
  for at = 1, #slices, 32 do
    local width, _, _, ends = unpackb('>I8I8I8I8', slices, at)
    for slice = floor(now / width), floor(ends / width) do
      local value = call('HGET', base .. 't' .. width .. '.' .. integer(slice), id)
      if value and unpackb('>I8', value, 9) > now then return true end
    end
  end
end

-- The job of id ARGV[3], with its whole payload if ARGV[4] says so: its details; else its END, which is empty if only
-- its id is remembered; else false.
local function lookup()
  is_whole = ARGV[4] == '1'
  local found = job()
  if found then return (details(found)) end
  local ended = call('HGET', base .. 'j', ARGV[3])
  if ended and unpackb('>I6', ended, 7) > now then return ended end
  return is_remembered(ARGV[3]) and '' or false
end

-- Gives ready jobs to `take` until that has enough. Gives where to go on, or false: priority1 entries4, then the
-- entries that are still to be passed over of those jobs that are there again. If these are too many, a job is given
-- at its old place too, rather than not at all.
local function scan_ready(cursor, take)
  local left, priority, at, looks, noted = {}, 9, 0, 0, 0
  if #cursor >= 5 then priority, at = unpackb('>I1I4', cursor) end
  for n = 6, #cursor - 19, 20 do left[sub(cursor, n, n + 15)], noted = unpackb('>I4', cursor, n + 16), noted + 20 end
  while priority >= 0 do
    local part = call('LRANGE', base .. 'r' .. priority, at, at + SCAN_PAGE - 1)
    for _, id in ipairs(part) do
      local count, is_full = left[id] or tonumber(call('HGET', G, char(priority) .. id) or 0), false
      at, looks = at + 1, looks + 1
      if count > 0 and (left[id] or noted < CURSOR_BYTES) then
        if not left[id] then noted = noted + 20 end
        left[id] = count - 1
      else
        left[id] = nil
        local record = count > 0 and call('HGET', B, id)
        local is_ready = count == 0
          or (record and call('HEXISTS', W, id) == 0 and not call('ZSCORE', Z, member_of(record, id)))
        is_full = is_ready and call('HEXISTS', B, id) == 1 and take(id, 0)
      end
      if is_full or looks >= LOOKS then return pack('>I1I4', priority, at) .. known(left) end
    end
    if #part == 0 then priority, at, left, noted = priority - 1, 0, {}, 0 end
  end
  return false
end

-- A page of the jobs of state ARGV[4] from the cursor ARGV[3], whole if ARGV[5] says so; and the next cursor, or false.
local function scan()
  local cursor, state, items, bytes = ARGV[3], ARGV[4], {}, 0
  is_whole = ARGV[5] == '1'
  local function take(id, time)
    local item, size = details(view(id, state, time))
    items[#items + 1], bytes = item, bytes + size
    return #items >= SCAN_PAGE or bytes >= SCAN_BYTES or looked >= READ_BYTES
  end
  if state == 'r' then return { items, scan_ready(cursor, take) } end
  local key, skip = ({ z = Z, l = L, x = X })[state], #cursor == 6 and unpackb('>I6', cursor) or 0
  if not key then return { items, false } end
  local found = call('ZRANGE', key, integer(skip), integer(skip + SCAN_PAGE - 1), 'WITHSCORES')
  for n = 1, #found, 2 do
    if take(state == 'l' and sub(found[n], 9) or id_of(found[n]), tonumber(found[n + 1])) then break end
  end
  return { items, skip + #items < call('ZCARD', key) and pack('>I6', skip + #items) }
end

-- Settings, jobs that wait for their group, schedules, fences; false: no such queue.
local function queue_details()
  local packed, settings = unpack(call('HMGET', C, COUNTERS, 'o'))
  return packed and { settings, call('ZCARD', base .. 'h'), call('HLEN', base .. 'q'), call('HGETALL', base .. 'f') }
end

-- Schedules: the one named ARGV[4], those after it, or those that are due by it. Whether there are more; name and
-- SCHEDULE of each.
local function schedules()
  local names, items, bytes = { ARGV[4] }, {}, 0
  if ARGV[3] == 'a' then
    names = call('ZRANGEBYLEX', base .. 'y', '(' .. ARGV[4], '+', 'LIMIT', 0, SCHEDULES_PAGE + 1)
  elseif ARGV[3] == 'd' then
    names = call('ZRANGEBYSCORE', base .. 'o', '-inf', ARGV[4], 'LIMIT', 0, SCHEDULES_PAGE + 1)
  end
  for _, name in ipairs(names) do
    if #items == SCHEDULES_PAGE or bytes >= SCAN_BYTES then return { 1, items } end
    local value = call('HGET', base .. 'q', name)
    if value then items[#items + 1], bytes = { name, value }, bytes + #value - 14 end
  end
  return { 0, items }
end

local READ = {
  S = function() return stats_of(base) end,
  N = function() return call('HGET', base .. 's', ARGV[3]) end,
  Q = queues, V = peek, J = job, C = audit, L = lookup, A = scan, D = queue_details, Y = schedules
}
return { now, READ[ARGV[2]]() }
