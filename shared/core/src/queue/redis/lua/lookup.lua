-- Reads of all about jobs, of settings and of schedules; and the way through a read.

-- Jobs and bytes after which a page of a scan ends.
local SCAN_PAGE = 250
local SCAN_BYTES = 262144
-- Bytes of a cursor after which it takes note of no further job.
local CURSOR_BYTES = 131072
local SCHEDULES_PAGE = 100
local CENSUS_PAGE = 1000

-- A view with what else there is: the token of its lease, and its EXTRA. The number of bytes that is sent,
-- and the EXTRA as a table.
local function details(found, kept_extra)
  local id, state = found[1], found[2]
  local value = kept_extra or call('HGET', base .. (state == 'x' and 'v' or 'u'), id)
  local extra = value and cmsgpack.unpack(value) or {}
  local held = state == 'l' and call('HGET', W, id)
  local is_instant = extra.at and state == 'z' and tonumber(call('ZSCORE', Z, member_of(found[3], id))) == extra.at
  return {
    found, held and sub(held, 1, 8), extra.group or false, extra.waiting and 1 or 0, extra.timeout or 0,
    extra.retention or -1, extra.ttl or -1, is_instant and extra.at or -1, extra.progress or false,
    extra.cancelled and 1 or 0, extra.successor and 1 or 0
  }, 256 + #found[3] + #(found[4] or '') + #(found[7] or '') + #(value or ''), extra
end

-- A job whose result is gone is forgotten: "done" would read as an empty result.
local function is_remembered(id)
  local slices = call('HGET', C, 'd') or ''
  for at = 1, #slices, 32 do
    local width, _, _, ends = unpackb('>I8I8I8I8', slices, at)
    for slice = floor(now / width), floor(ends / width) do
      local value = call('HGET', base .. 't' .. width .. '.' .. integer(slice), id)
      if value and unpackb('>I8', value, 9) > now then return #value == 16 end
    end
  end
end

-- The job of id ARGV[3], with its whole payload if ARGV[4] says so: its details; else its END, which is empty if only
-- its id is remembered; else false.
local function lookup()
  is_whole = ARGV[4] == '1'
  local found = job(ARGV[3])
  if found then return (details(found)) end
  local ended = call('HGET', base .. 'j', ARGV[3])
  if ended and unpackb('>I6', ended, 7) > now then return ended end
  return is_remembered(ARGV[3]) and '' or false
end

-- The same, for only the job or the END of the generation ARGV[4].
local function find_generation(id)
  local generation = ARGV[4]
  local found = job(id)
  if found then
    local answer, _, extra = details(found)
    if extra.generation == generation then return answer end
  end
  for _, ended in ipairs(call('HMGET', base .. 'j', id, id .. generation)) do
    if ended and byte(ended, 13) < 97 and sub(ended, 14, 21) == generation and unpackb('>I6', ended, 7) > now then
      return ended
    end
  end
  return false
end

-- ARGV[5] is the id that the job has if it became a dead letter and was renamed.
local function awaited()
  return find_generation(ARGV[3]) or find_generation(ARGV[5])
end

-- The hash of the jobs that are copied for a backup. Without a backup, it does not exist.
local function kept_for(backup)
  return base .. 'F' .. backup
end

-- Adds MEMBER, state1, time8 and group (1+) of some jobs of `b`, `d` or `kept` to `jobs`. Of `b`, only those count that
-- were pushed by `pushed_by` or stand in for such a job. Returns the next cursor of Redis.
local function count_jobs(jobs, key, cursor, share, kept, pushed_by)
  local after, found = unpack(call('HSCAN', key, cursor, 'COUNT', max(1, floor(share * call('HLEN', key)))))
  for at = 1, #found, 2 do
    local id, record, state, time, value, _ = found[at], found[at + 1], nil, 0, nil, nil
    local copy = pushed_by < NEVER and key ~= kept and call('HGET', kept, id)
    if key == kept then
      if id ~= '' and record ~= '' then
        record, _, value, _, time = unpack(cmsgpack.unpack(record))
        -- Most have finished, so they come before the others, as leased jobs do.
        state, time = time and 'z' or 'l', tonumber(time or 0)
      end
    elseif key == D and (not copy or copy == '') then
      state, value, time, _, _, record = 'x', call('HGET', base .. 'v', id), open_dead(record)
    elseif key == B and (copy == '' or (not copy and unpackb('>I6', record, 7) <= pushed_by)) then
      time, value = tonumber(call('ZSCORE', Z, member_of(record, id)) or 0), call('HGET', base .. 'u', id)
      state = (time > 0 and 'z') or (call('HEXISTS', W, id) == 1 and 'l') or 'r'
    end
    if state then
      local group = value and cmsgpack.unpack(value).group or ''
      jobs[#jobs + 1] = member_of(record, id) .. state .. pack('>I8', time) .. char(#group) .. group
    end
  end
  return after
end

-- Returns the cursor of HSCAN that has advanced less. Cursors count with their bits reversed, and 0 is the end.
local function earlier_cursor(one, other)
  if one == '0' or other == '0' then return one == '0' and other or one end
  local left, right = tonumber(one), tonumber(other)
  while left ~= right and left % 2 == right % 2 do left, right = floor(left / 2), floor(right / 2) end
  return left % 2 == 0 and one or other
end

-- A page of a census from the cursor ARGV[3], with the dead letters if ARGV[4] says so, as of the start of the backup
-- ARGV[5], if any: jobs; a priority, and ids from its list; the next cursor, or false. A cursor is b or a priority, and a number.
local function census()
  local part, at = string.match(ARGV[3], '^([b%d])(%d+)$')
  if not part then part, at = 'b', '0' end
  load_state(load_of(base) or string.rep('\0', 160))
  if part == 'b' then
    -- Redis hands over whole records, so their size limits a page too.
    local kept, backup = kept_for(ARGV[5]), call('HGET', BACKUPS, ARGV[5])
    local pushed_by = backup and unpackb('>I6', backup) or NEVER
    local count = call('HLEN', B) + call('HLEN', D) + call('HLEN', kept)
    local bytes = s.bytes + s.dead_bytes + (call('HGET', kept, '') or 0)
    local jobs, share = {}, min(SCAN_PAGE / max(count, 1), READ_BYTES / 2 / max(bytes, 1))
    -- A cursor is a position among the hash values of ids, whatever the size of the table. All hashes are read from
    -- the same position in one call, so a job is listed even if it keeps moving between them.
    local after = '0'
    for _, key in ipairs(ARGV[4] == '1' and { B, kept, D } or { B, kept }) do
      after = earlier_cursor(after, count_jobs(jobs, key, at, share, kept, pushed_by))
    end
    return { jobs, 0, '', (after == '0' and '9' or 'b') .. after }
  end
  at = min(tonumber(at), NEVER)
  for priority = tonumber(part), 0, -1 do
    local ids = call('LRANGE', base .. 'r' .. priority, integer(at), integer(at + CENSUS_PAGE - 1))
    if #ids > 0 then return { {}, priority, concat(ids), priority .. integer(at + #ids) } end
    at = 0
  end
  return { {}, 0, '', false }
end

-- The view of a job that is copied for a backup, its EXTRA, and its successor.
local function kept_job(backup, id)
  local copy = call('HGET', kept_for(backup), id)
  if not copy or copy == '' then return false end
  local record, marks, value, successor, due = unpack(cmsgpack.unpack(copy))
  local wait = due and tonumber(due) < NEVER and max(due - now, 0) or 0
  return { id, due and 'z' or 'r', record, marks, wait, false, false }, value or cmsgpack.pack({}), successor
end

-- The job that follows the one of id ARGV[3], for the backup ARGV[4].
local function successor()
  local found, _, kept = kept_job(ARGV[4], ARGV[3])
  if found then return kept end
  return call('HGET', base .. 's', ARGV[3])
end

-- The first jobs of the ids from ARGV[4] on, for the backup ARGV[3], each with its standing, whether it is superseded, its
-- stored limit of attempts, the time that is left for its retries, and its number; false: it is gone.
local function fetch_jobs()
  local items, bytes = {}, 0
  is_whole = true
  for at = 4, #ARGV do
    local found, kept_extra = kept_job(ARGV[3], ARGV[at])
    found = found or job(ARGV[at])
    items[at - 3] = false
    if found then
      local answer, size, extra = details(found, kept_extra)
      local standing = (extra.begun and 2) or ((extra.admitted or extra.waiting) and 1) or 0
      local most, retry_for = unpackb('>I4', found[3], 26), extra.retry_until and max(extra.retry_until - now, 1) or 0
      local number = unpackb('>I6', found[3])
      items[at - 3], bytes = { answer, standing, extra.superseded and 1 or 0, most, retry_for, number }, bytes + size
    end
    if bytes >= SCAN_BYTES then break end
  end
  return items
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

-- How many values the memory of a hash is estimated from.
local SAMPLE = 16

-- Estimates the bytes that shortening the errors in a hash would free, and the number of values that have such errors.
local function long_errors(key, marks_of)
  local seen, long, bytes, read = 0, 0, 0, 0
  for _, id in ipairs(call('HRANDFIELD', key, SAMPLE)) do
    local value = call('HGET', key, id)
    local marks = marks_of(value)
    local spare = #marks - #shorten_errors(marks)
    seen, long, bytes, read = seen + 1, long + min(spare, 1), bytes + spare, read + #value
    if read >= READ_BYTES then break end
  end
  -- Redis 8 counts Lua's garbage as used memory, and this runs when memory is short.
  if read > 16384 then collectgarbage() end
  local scale = call('HLEN', key) / max(seen, 1)
  return bytes * scale, long * scale
end

-- The numbers of `QueueMemory`, in the order of its fields.
local function queue_memory()
  local packed, slices, results, errors, letters, deletes, deleted, bounds =
    unpack(call('HMGET', C, COUNTERS, 'd', 'R', 'E', 'D', 'K', 'F', 'l'))
  -- Dropped jobs are not counted, so all dead letters of a queue that drops jobs are candidates.
  local deletable = (deletes or (bounds and byte(bounds, 9) == 1)) and call('HLEN', D) or 0
  load_state(packed or string.rep('\0', 160))
  local ends, sample, sampled_bytes = call('HLEN', base .. 'j'), call('HRANDFIELD', base .. 'j', SAMPLE * 4), 0
  for _, id in ipairs(sample) do sampled_bytes = sampled_bytes + call('HSTRLEN', base .. 'j', id) end
  local live_bytes, live_count = long_errors(M, function(marks) return marks end)
  local dead_bytes, dead_count = long_errors(D, function(letter) return (select(3, open_dead(letter))) end)
  local rate, reserved, copies = rate_bytes(slices or ''), reserved_bytes(), 0
  for _, backup in ipairs(call('HKEYS', BACKUPS)) do
    copies = copies + (call('HGET', kept_for(backup), '') or 0) + call('HLEN', kept_for(backup)) * ITEM_BYTES
  end
  return {
    s.bytes + call('HLEN', B) * ITEM_BYTES + reserved + copies, s.dead_bytes + call('HLEN', D) * ITEM_BYTES,
    ends * (ITEM_BYTES + sampled_bytes / max(#sample, 1)), live_bytes + dead_bytes,
    rate + call('HLEN', base .. 'q') * 1024,
    ends, live_count + dead_count, tonumber(results or 0), tonumber(errors or 0), tonumber(letters or 0),
    deletes and 1 or 0, deletable, deletable > 0 and s.dead_bytes + deletable * ITEM_BYTES or 0, tonumber(deleted or 0),
    rate, reserved
  }
end

-- As in `facts.rs`.
local LEASES_SEEN, GROUPS_SEEN, LISTED = 1000, 200, 3

-- The ids of the leases that end last, the oldest lease first.
local function oldest_leases()
  local all, ids = {}, {}
  for n, member in ipairs(call('ZRANGE', L, -LEASES_SEEN, -1)) do all[n] = { (unpackb('>I8', member)), sub(member, 9) } end
  table.sort(all, function(one, other) return one[1] < other[1] end)
  for n, lease in ipairs(all) do ids[n] = lease[2] end
  return ids
end

-- The fields of `QueueFacts`, for the group ARGV[3], if any, the deaths of ARGV[4] ms, and the default threshold
-- ARGV[5]; false: no such queue.
local function queue_facts()
  local stats = stats_of(base)
  if not stats then return false end
  local function of_member(member) return member and (details(job(id_of(member)))) or false end
  local function listed(ids)
    local jobs = {}
    for n = 1, min(#ids, LISTED) do jobs[n] = (details(job(ids[n]))) end
    return jobs
  end
  local leased, places, never = oldest_leases(), {}, integer(NEVER)
  local waiting = of_member(call('ZRANGEBYSCORE', Z, never, '+inf', 'LIMIT', 0, 1)[1])
  local settings, threshold, by, since = unpack(call('HMGET', C, 'o', 'W', 'B', 'P'))
  local function first_of_group(key, group)
    local prefix = char(#group) .. group
    return call('ZRANGEBYLEX', base .. key, '[' .. prefix, '(' .. prefix .. '\255', 'LIMIT', 0, 1)[1]
  end
  local oldest, group = listed(leased), ARGV[3] ~= '' and ARGV[3]
  for _, one in ipairs(oldest) do
    -- A token is the time of its pop, in microseconds.
    local is_old = max(now - floor(unpackb('>I8', one[2]) / 1000), 0) >= tonumber(threshold or ARGV[5])
    group = group or (is_old and one[3] and first_of_group('h', one[3]) and one[3])
  end
  -- As `blocked_by_retry` in `diagnostics.rs`.
  local function blocked_by_retry()
    local from, longest, found = '-', -1, false
    for _ = 1, GROUPS_SEEN do
      local member = call('ZRANGEBYLEX', base .. 'h', from, '+', 'LIMIT', 0, 1)[1]
      if not member then break end
      local name = sub(member, 2, 1 + byte(member))
      local ticket = first_of_group('H', name)
      local holder = ticket and job(id_of(sub(ticket, -23)))
      if holder and holder[2] == 'z' then
        local left_ms, attempts = holder[5], holder[4] and unpackb('>I4', holder[4]) or 0
        local is_stalled = left_ms >= tonumber(threshold or ARGV[5]) or attempts >= 3
        if is_stalled and (left_ms > longest or left_ms == longest and name > found) then longest, found = left_ms, name end
      end
      from = '(' .. char(#name) .. name .. '\255'
    end
    return found
  end
  group = group or blocked_by_retry() or (waiting and waiting[3])
  if group then
    for n, extra in ipairs(fetch('HMGET', base .. 'u', leased)) do
      if extra and cmsgpack.unpack(extra).group == group then places[#places + 1] = leased[n] end
    end
    local ticket = first_of_group('H', group)
    places[#places + 1] = ticket and id_of(sub(ticket, -23))
  end
  local dead = call('ZRANGE', X, -1, -1)[1]
  return {
    { stats, settings, call('ZCARD', base .. 'h'), call('HLEN', base .. 'q') },
    { tonumber(threshold or -1), by, since and max(now - tonumber(since), 0) or -1, call('EXISTS', base .. 'k') },
    { oldest, waiting, group, listed(places) },
    { of_member(call('ZRANGEBYSCORE', Z, '-inf', '(' .. never, 'LIMIT', 0, 1)[1]),
      dead and (details(view(id_of(dead), 'x', 0))) or false, call('ZCOUNT', X, integer(now - tonumber(ARGV[4])), '+inf') },
    queue_memory()
  }
end

local READ = {
  S = function() return stats_of(base) end,
  N = successor,
  J = function() return job(ARGV[3]) end,
  Q = queues, V = peek, C = audit, L = lookup, A = scan, D = queue_details, Y = schedules, G = awaited, I = census,
  F = fetch_jobs, E = queue_facts, M = queue_memory
}
return { now, READ[ARGV[2]]() }
