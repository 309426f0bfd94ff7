-- Reads: counts, jobs, and whether the counts are right. Nothing is written, nothing is swept.
--
-- A page is { there are more, what was found, where to go on }: the last is for ARGV[3] of the next call, empty if
-- this one was not too long.

local PEEK_BYTES = 4096
-- Bytes of records after which a page takes no further job: each is read whole.
local READ_BYTES = 1048576
-- What the counts of a queue cost beside that.
local QUEUE_BYTES = 8192
local looked = 0
-- Entries of lists that one call looks at, where some stand for no job.
local LOOKS = 2000

-- Ready jobs: those that are nowhere else.
local function count_ready()
  return call('HLEN', B) - call('ZCARD', Z) - call('ZCARD', L)
end

local function load_of(queue)
  return unpack(call('HMGET', queue .. 'c', COUNTERS, 'p', 'l'))
end

-- When the first job of a priority was pushed, of all priorities the earliest.
local function oldest(queue)
  local ids, found = {}, -1
  for priority = 0, 9 do ids[#ids + 1] = call('LINDEX', queue .. 'r' .. priority, 0) or nil end
  for _, id in ipairs(ids) do
    local record = call('HGET', queue .. 'b', id)
    -- Else its time to live was over a moment ago.
    if record then
      looked = looked + #record
      local _, pushed = unpackb(HEAD, record)
      if found < 0 or pushed < found then found = pushed end
    end
  end
  return found < 0 and -1 or max(now - found, 0)
end

-- Ready, delayed, leased, dead, age of the oldest, counters, pause, limits; false: no such queue.
local function stats_of(queue)
  local packed, paused, limits = load_of(queue)
  if not packed then return false end
  local delayed, leased = call('ZCARD', queue .. 'z'), call('ZCARD', queue .. 'l')
  local ready = call('HLEN', queue .. 'b') - delayed - leased
  load_state(packed)
  return { ready, delayed, leased, call('HLEN', queue .. 'd'), oldest(queue), save_state(), paused, limits }
end

-- Queues of this partition from ARGV[3] to ARGV[4], at most ARGV[5]: name and counts of each.
local function queues()
  local found = call('ZRANGEBYLEX', NAMES, ARGV[3], ARGV[4], 'LIMIT', 0, ARGV[5])
  local all = {}
  for n, name in ipairs(found) do
    local stats = stats_of(ARGV[6] .. name .. ':')
    looked = looked + QUEUE_BYTES
    if stats then all[#all + 1] = { name, stats } end
    if looked >= READ_BYTES and n < #found then return { 1, all, '(' .. name } end
  end
  return { 0, all, '' }
end

local is_whole = false

-- A record with no more than the beginning of its payload, unless it is wanted whole.
local function shortened(record)
  looked = looked + #record
  if is_whole then return record end
  local at = HEAD_BYTES + 2 + byte(record, HEAD_BYTES + 1)
  return sub(record, 1, at + 1 + unpackb('>I2', record, at) + PEEK_BYTES)
end

-- id, state, record, marks, time ms, who holds it, cause.
local function view(id, state, time)
  if state == 'x' then
    local since, cause, marks, record = open_dead(call('HGET', D, id))
    -- It was copied once more.
    looked = looked + #marks + #record
    return { id, state, shortened(record), marks ~= '' and marks, max(now - since, 0), false, cause }
  end
  local holder = state == 'l' and sub(call('HGET', W, id), 9 + HEAD_BYTES)
  local record, marks = call('HGET', B, id), call('HGET', M, id)
  looked = looked + #(marks or '')
  return { id, state, shortened(record), marks, time < NEVER and max(time - now, 0) or 0, holder, false }
end

-- Ids that are ready, of which `skip` are passed over and `limit` wanted, where each entry stands for a job.
local function ready_ids(skip, limit)
  local ids = {}
  for priority = 9, 0, -1 do
    local list = base .. 'r' .. priority
    local passed = min(skip, call('LLEN', list))
    skip = skip - passed
    if #ids < limit then
      for _, id in ipairs(call('LRANGE', list, passed, passed + limit - #ids - 1)) do ids[#ids + 1] = id end
    end
  end
  return ids
end

-- Entries of a list that are passed over, by id, as far as the call that goes on must know: those of jobs that are
-- there again.
local function known(left)
  local all = {}
  for id, count in pairs(left) do
    if call('HEXISTS', B, id) == 1 then all[#all + 1] = id .. pack('>I4', count) end
  end
  return concat(all)
end

-- The same where some stand for no job: the ids, and where to go on if there were too many entries for one call:
-- priority1 entries4 skip4, then what is known.
local function ready_ids_among(skip, limit, from)
  local ids, left, priority, at, looks = {}, {}, 9, 0, 0
  if from ~= '' then
    priority, at, skip = unpackb('>I1I4I4', from)
    for n = 10, #from, 20 do left[sub(from, n, n + 15)] = unpackb('>I4', from, n + 16) end
  end
  while priority >= 0 do
    if looks >= LOOKS then return ids, pack('>I1I4I4', priority, at, skip) .. known(left) end
    local part = call('LRANGE', base .. 'r' .. priority, at, at + min(CHUNK, LOOKS - looks) - 1)
    local names = {}
    for n, id in ipairs(part) do names[n] = char(priority) .. id end
    local counts = #part > 0 and call('HMGET', G, unpack(names))
    for n, id in ipairs(part) do
      local count = left[id] or tonumber(counts[n] or 0)
      if count > 0 then
        left[id] = count - 1
      else
        left[id] = nil
        if skip > 0 then skip = skip - 1 else ids[#ids + 1] = id end
        if #ids == limit then return ids, '' end
      end
    end
    at, looks = at + #part, looks + #part
    if #part == 0 then priority, at, left = priority - 1, 0, {} end
  end
  return ids, ''
end

-- Jobs of state ARGV[4], after ARGV[5] of them, at most ARGV[6].
local function peek()
  local from, state, skip, limit = ARGV[3], ARGV[4], tonumber(ARGV[5]), tonumber(ARGV[6])
  local views, all, rest = {}, 0, ''
  if state == 'r' then
    local ids
    if from == '' and call('EXISTS', G) == 0 then
      ids = ready_ids(skip, limit)
    else
      ids, rest = ready_ids_among(skip, limit, from)
    end
    all = count_ready()
    for n, id in ipairs(ids) do
      if looked >= READ_BYTES then
        rest = ''
        break
      end
      views[n] = view(id, state, 0)
    end
  elseif state ~= 'o' then
    local key = ({ z = Z, l = L, x = X })[state]
    all = call('ZCARD', key)
    local found = call('ZRANGE', key, skip, skip + limit - 1, 'WITHSCORES')
    for n = 1, #found, 2 do
      if looked >= READ_BYTES then break end
      local id = state == 'l' and sub(found[n], 9) or id_of(found[n])
      views[#views + 1] = view(id, state, tonumber(found[n + 1]))
    end
  end
  return { all > skip + #views and 1 or 0, views, rest }
end

-- The job of an id, or false.
local function job(id)
  local record = call('HGET', B, id)
  if not record then return call('HEXISTS', D, id) == 1 and view(id, 'x', 0) end
  local held = call('HGET', W, id)
  if held then return view(id, 'l', tonumber(call('ZSCORE', L, sub(held, 1, 8) .. id))) end
  local due = call('ZSCORE', Z, member_of(record, id))
  return view(id, due and 'z' or 'r', tonumber(due or 0))
end

-- What of the counts does not agree, in words.
local function audit()
  local found = {}
  local packed = load_of(base)
  if not packed then return found end
  load_state(packed)
  local function same(what, one, other)
    if one ~= other then
      found[#found + 1] = what .. ': ' .. integer(one) .. ' against ' .. integer(other)
    end
  end
  local entries = 0
  for priority = 0, 9 do entries = entries + call('LLEN', base .. 'r' .. priority) end
  same('ready jobs and entries of their lists', count_ready(), entries - s.stale)
  same('leases and holders', call('ZCARD', L), call('HLEN', W) - s.padded)
  same('jobs that wait for their group', call('ZCARD', base .. 'h'), call('ZCOUNT', Z, integer(NEVER), '+inf'))
  same('dead letters and their order', call('HLEN', D), call('ZCARD', X))
  same('jobs pushed, and acknowledged, purged or here', s.pushed,
    s.acked + s.purged + call('HLEN', B) + call('HLEN', D))
  return found
end
