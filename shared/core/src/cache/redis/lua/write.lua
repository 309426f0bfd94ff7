-- Writes of one key.

local GONE_MS = 60000
local SESSION_NAME = 'django.contrib.sessions.cache'
local SESSION_TTL_MIN_MS = 3600000
local WRITE_ARGUMENTS = 15
local argv = ARGV

-- The key, the id of the write, and what the key has: its version, tags, traits, last outcome, and its mark.
local key, record, id, present, tags, z, last_outcome, mark
-- Its fields `b` and `c`.
local set_at, value_at
-- Its record is still there, although it has expired.
local is_kept
-- False if a call of several writes knows that no session is fenced off; that no key has a time to live.
local has_fences, has_ends = true, true
-- The edit, and what the key is after it. Each write fills them again.
local edit, new = {}, {}

-- The time to live of the key, -1 if it has none. Most writes need not know it.
local ttl
local function time_left()
  ttl = ttl or ttl_of(record, z)
  return ttl
end

-- What the key holds.
local function answer(outcome)
  local now_held = call('HMGET', record, 'n', 't', 'z')
  local left = now_held[1] and ttl_of(record, now_held[3])
  if not left then return { 'a', known().version, outcome } end
  return { 'h', now_held[1], outcome, left, call('HGET', record, 'v'), now_held[2] }
end

-- When the key expires, or false. EXPIRY: nothing for never, `k` as before, ms, `u` and ms unless it has a time, or `a`
-- and a moment.
local function end_of(expiry)
  if expiry == '' then return false end
  local ms = tonumber(expiry)
  if ms then return now + ms end
  if sub(expiry, 1, 1) == 'a' then return math.max(now + 1, sub(expiry, 2)) end
  local before = present and time_left() >= 0 and now + ttl
  if expiry == 'k' then return before end
  return before or now + sub(expiry, 2)
end

local function remove()
  call('UNLINK', record)
  unlist({ { key, z, tags } })
end

-- Counts a key whose record was just written, and lists it by its tags and until when it is there.
local function list(version)
  if not (present or is_kept) then
    if has_ends and call('ZSCORE', X, key) then
      expired = expired + 1
      unlist({ left_of(key) })
    end
    add(N, '0', key)
  end
  if new.tags ~= tags then
    for tag in gmatch(tags, '[^\n]+') do call('ZREM', base .. 't:' .. tag, key) end
    for tag in gmatch(new.tags, '[^\n]+') do call('ZADD', base .. 't:' .. tag, 0, key) end
  end
  local bytes, was_lock = new.old_bytes, new.was_pinned
  if bytes then account(-bytes, was_lock) end
  if bytes and new.is_lock and not was_lock then
    flush()
    call('ZREM', E, key)
  end
  enter(key, version, new.bytes, new.is_lock)
  if new.at then
    local over = integer(new.at + (new.stale or 0))
    has_ends = true
    call('PEXPIREAT', record, over)
    add(X, over, key)
    add(Y, key, new.z .. '\t' .. new.tags)
  elseif has_ends and (present or is_kept) and call('PERSIST', record) == 1 then
    flush()
    call('ZREM', X, key)
    call('HDEL', Y, key)
  end
end

-- Fills `new` for a change that leaves a value of this length. Gives the answer if there is no room for that.
local function plan(length, new_tags)
  new.tags, new.at = new_tags, end_of(edit.expiry)
  local bytes, was_lock, stale = traits(z)
  new.old_bytes, new.was_pinned = bytes, was_lock
  -- Nobody knows on which condition a key of an earlier format was set.
  if present and not z then was_lock = time_left() >= 0 and call('HSTRLEN', record, 'v') <= LOCK_BYTES_MAX end
  local is_taken = edit.kind == 'S' and edit.condition == 'a'
    and ((new.at or now) - now < SESSION_TTL_MIN_MS or not find(key, SESSION_NAME, 1, true))
  local is_renewed = was_lock and not edit.replaces
  new.is_lock = edit.kind ~= 'L' and new.at and length <= LOCK_BYTES_MAX and (is_taken or is_renewed)
  if ((new.is_lock and not present) or edit.is_new_fence) and do_pins_take(PINNED_PERCENT, key, edit.limit) then
    if edit.is_new_fence then return answer('Q') end
    new.is_lock = new.at - now <= SHORT_TTL_MAX_MS
    if new.is_lock and do_pins_take(PINNED_PERCENT_MAX, key, edit.limit) then return answer('Q') end
  end
  if edit.kind ~= 'T' then stale = edit.stale ~= '0' and edit.stale end
  new.stale = new.at and stale and integer(stale) or nil
  new.bytes = cost(key, length, new_tags, new.at)
  new.z = traits_as_text(new.bytes, new.is_lock, new.stale)
  outlive(mark, new.at)
  local before, after = sizes(key, mark)
  return lacks_room(key, before + (bytes or 0), after + new.bytes, edit.limit)
end

-- Writes the record, but for what stays as it is: every field goes to the append-only file, and to the replicas.
local function store(version, outcome, ...)
  local is_alike = (present or is_kept) and new.tags == tags and outcome == last_outcome and new.z == z
  if is_alike then return pcall('HSET', record, 'n', version, 'i', id, ...) end
  return pcall('HSET', record, 'n', version, 'i', id, 'o', outcome, 't', new.tags, 'z', new.z, ...)
end

-- Ends a change whose record was written; `sent`: it holds what the caller sent.
local function changed(version, outcome, sent)
  if outcome ~= 'P' or tonumber(version) > tonumber(known().version) then set_version(version) end
  if last_outcome and not (present or is_kept) then call('DEL', base .. 'g:' .. key) end
  if present and not edit.replaces then
    if not set_at then call('HSET', record, 'b', present) end
  elseif set_at then
    call('HDEL', record, 'b')
  end
  if edit.kind == 'T' then
    if not value_at then call('HSET', record, 'c', present) end
  elseif value_at then
    call('HDEL', record, 'c')
  end
  list(version)
  save(key, mark)
  to_sweep = to_sweep + SWEEP
  if sent then return { 's', version, outcome, new.at and new.at - now or -1 } end
  return answer(outcome)
end

local function put(version, outcome)
  local full = plan(#edit.value, edit.tags)
  if full then return full end
  local done = store(version, outcome, 'v', edit.value)
  if is_error(done) then return refused(done) end
  return changed(version, outcome, true)
end

local function touch()
  local full = plan(call('HSTRLEN', record, 'v'), tags)
  if full then return full end
  local version = next_version()
  -- A lock must be renewed even if Redis is full.
  small()
  local done = store(version, 'S')
  if is_error(done) then return done end
  return changed(version, 'S')
end

local function delete()
  remove()
  set_version(next_version())
  outlive(mark, now)
  save(key, mark)
  call('SET', base .. 'g:' .. key, id .. 'D1', 'PX', GONE_MS)
  to_sweep = to_sweep + SWEEP
  return answer('D1')
end

-- What changes nothing is not remembered: done again, it has no second effect either.
local function unchanged(outcome)
  if edit.is_new_fence and do_pins_take(PINNED_PERCENT, key, edit.limit) then return answer('Q') end
  if edit.fence ~= '' then
    if present then outlive(mark, end_of('k')) else outlive(mark, now) end
  end
  local before, after = sizes(key, mark)
  local full = lacks_room(key, before, after, edit.limit) or save(key, mark)
  if full then return full end
  if is_kept and edit.kind ~= 'T' then remove() end
  return answer(outcome)
end

-- Redis counts with 64 bits, and takes for a number what is written as it would write it.
local function increment()
  local full = plan(0, tags)
  if full then return full end
  local done = pcall('HINCRBY', record, 'v', edit.value)
  if is_error(done) then
    outlive(mark, end_of('k'))
    if find(done.err, 'hash value is not an integer', 1, true) then return unchanged('X') end
    if find(done.err, 'would overflow', 1, true) then return unchanged('O') end
    return refused(done)
  end
  local version, outcome = next_version(edit.number), 'N' .. call('HGET', record, 'v')
  done = store(version, outcome)
  if is_error(done) then
    -- Without its id, a repetition would add again.
    pcall('HINCRBY', record, 'v', match(edit.value, '^%-(.*)') or '-' .. edit.value)
    return done
  end
  return changed(version, outcome)
end

local function holds(condition)
  if condition == '' then return true end
  if condition == 'a' then return not present end
  if condition == 'p' then return present end
  return present == sub(condition, 2)
end

local function takes(epoch, fence, generation)
  if known().serving ~= epoch then return false end
  if fence == '' or not has_fences then return true end
  return tonumber(generation) >= (tonumber(call('HGET', base .. 'f', fence)) or 0)
end

-- The outcome if the mark of the key refuses an edit; otherwise the mark takes note of it.
local function refusal()
  if edit.fence ~= '' and mark.fence and edit.fence < mark.fence then return 'F' .. mark.fence end
  if edit.kind == 'L' then
    if mark.ticket ~= edit.number then return 'L' end
    mark.ticket = nil
    if is_invalidated(edit.number, key, edit.tags) then return 'L' end
  elseif edit.kind ~= 'T' then
    mark.ticket = nil
  end
  if edit.fence ~= '' then mark.fence = edit.fence end
end

-- The outcome if the edit must leave the value of the key alone.
local function obstacle()
  local kind = edit.kind
  local is_blind = edit.replaces and (edit.expiry == '' or not find(edit.expiry, '^[ku]'))
  if is_blind or (kind == 'D' and sub(edit.condition, 1, 1) == 'v') then return end
  if is_being_removed(key, tags, present) then return 'R' end
  if kind ~= 'R' and kind ~= 'E' then return end
  local is_evictable = known().policy == 'evict' and not mark.fence
  if tonumber(set_at or present) > tonumber(edit.number) or (kind == 'E' and not is_evictable) then return 'U' .. present end
end

local function execute()
  local kind = edit.kind
  if kind == 'P' then
    -- It was acknowledged: a memory that is full since then must take it.
    small()
    return put(edit.number, 'P')
  end
  if not holds(edit.condition) then return unchanged('U' .. (present or '')) end
  if kind == 'S' or kind == 'O' or kind == 'L' then return put(next_version(kind == 'S' and edit.number), 'S') end
  if kind == 'I' then
    if present then return increment() end
    return put(next_version(edit.number), 'N' .. edit.value)
  end
  if not present then return unchanged(kind == 'T' and 'U' or 'D0') end
  if kind == 'T' then return touch() end
  return delete()
end

-- W, key, epoch, "<partition> <node>" or nothing for a home, generation, id, and the edit. Its kinds: S set, O set that
-- takes no lock, D delete, I increment by `value`, T touch, L fill by the ticket `number`, P put with the version `number`.
-- R removes what was set up to the version `number`, and E does so if it could be evicted.
-- S and I pass over `number` versions. Its arguments follow `at`.
local function write(at)
  key, id, is_kept, ttl = argv[at + 2], argv[at + 6], false, nil
  record = base .. 'k:' .. key
  local held = call('HMGET', record, 'n', 'i', 'o', 't', 'z', 'b', 'c')
  local last = held[2]
  present, last_outcome, tags, z, set_at, value_at = held[1], held[3], held[4] or '', held[5], held[6], held[7]
  -- Only a record with a time to be kept outlasts its key.
  if z and find(z, '+', 1, true) and not time_left() then present, is_kept, last = false, true, nil end
  if not held[1] then
    local kept = call('GET', base .. 'g:' .. key)
    if kept then last, last_outcome = sub(kept, 1, 16), sub(kept, 17) end
  end
  -- The id of a merged write begins with the second half of that of its last change.
  if last == id or (last and sub(last, 1, 8) == sub(id, 9)) then return answer(last_outcome) end
  if not takes(argv[at + 3], argv[at + 4], argv[at + 5]) then return { 'x' } end
  edit.kind, edit.condition, edit.value, edit.tags, edit.expiry, edit.fence, edit.number, edit.stale, edit.limit =
    unpack(argv, at + 7, at + WRITE_ARGUMENTS)
  mark = mark_of(key)
  edit.replaces = edit.condition == '' and (edit.kind == 'S' or edit.kind == 'O' or edit.kind == 'P')
  edit.is_new_fence = edit.fence ~= '' and not mark.fence
  local kept_by = present and obstacle()
  if kept_by then return answer(kept_by) end
  local was_loading, why = mark.ticket, refusal()
  if why then
    save(key, mark)
    return answer(why)
  end
  local done = execute()
  if was_loading and not mark.ticket and edit.kind ~= 'L' and (done[1] == 'r' or done[1] == 'f' or done[3] == 'Q') then
    -- There was no room, but the source has changed all the same.
    local stored = mark_of(key)
    stored.ticket = nil
    save(key, stored)
  end
  return done
end

-- Several writes, one after the other. Gives the answers of those that were executed.
local function writes()
  local answers = {}
  -- A full Redis refuses only the first write of a call, so there each needs its own. This one writes nothing.
  if is_error(pcall('SET', base .. '-', '', 'XX')) then return answers end
  has_marks = call('EXISTS', M) == 1
  has_fences, has_ends = call('EXISTS', base .. 'f') == 1, call('EXISTS', X) == 1
  is_swept = not has_ends
  for at = 0, #argv - 1, WRITE_ARGUMENTS do
    local answer = write(at)
    if answer.err then break end
    answers[#answers + 1] = answer
  end
  return answers
end

-- Here, because each call makes all functions anew that stand before its end.
if argv[1] == 'W' then
  -- What was written before an error must be listed, and its versions must not be given again.
  local is_done, done = try(#argv > WRITE_ARGUMENTS and writes or write, 0)
  return settle(is_done and done or { err = type(done) == 'table' and done.err or done })
end

