-- Writes of one key.

local GONE_MS = 60000
local WRITE_ARGUMENTS = 15

-- The key, the id of the write, and what the key has: its version, tags, traits and time to live, and its mark.
local key, record, gone, id, present, tags, z, ttl, mark
-- Its record is still there, although it has expired.
local is_kept

-- What the key holds.
local function answer(outcome)
  local now_held = call('HMGET', record, 'n', 't', 'z')
  local left = now_held[1] and ttl_of(record, now_held[3])
  if not left then return { 'a', known().version, outcome } end
  return { 'h', now_held[1], outcome, left, call('HGET', record, 'v'), now_held[2] }
end

-- When the key expires, or false. EXPIRY: nothing for never, `k` as before, ms, or `u` and ms unless it has a time.
local function end_of(expiry)
  local before = present and ttl >= 0 and now + ttl
  if expiry == '' then return false end
  if expiry == 'k' then return before end
  if sub(expiry, 1, 1) == 'u' then return before or now + sub(expiry, 2) end
  return now + expiry
end

local function remove()
  call('UNLINK', record)
  unlist({ { key, z, tags } })
end

-- Counts a key whose record was just written, and lists it by its tags and until when it is there.
local function list(new, version)
  if not (present or is_kept) then
    if call('ZSCORE', X, key) then unlist({ left_of(key) }) end
    call('ZADD', N, 0, key)
    call('DEL', gone)
  end
  if new.tags ~= tags then
    for tag in gmatch(tags, '[^\n]+') do call('ZREM', base .. 't:' .. tag, key) end
    for tag in gmatch(new.tags, '[^\n]+') do call('ZADD', base .. 't:' .. tag, 0, key) end
  end
  local entry = new.tags
  if fenced then
    local bytes, was_lock = traits(z)
    if bytes then account(-bytes, was_lock) end
    if bytes and new.is_lock and not was_lock then call('ZREM', E, key) end
    local now_z = enter(key, version, new.bytes, new.is_lock, new.stale)
    if now_z ~= z then call('HSET', record, 'z', now_z) end
    entry = now_z .. '\t' .. entry
  end
  if new.at then
    local over = integer(new.at + (new.stale or 0))
    call('PEXPIREAT', record, over)
    call('ZADD', X, over, key)
    call('HSET', Y, key, entry)
  elseif (is_kept or (present and ttl >= 0)) and call('PERSIST', record) == 1 then
    call('ZREM', X, key)
    call('HDEL', Y, key)
  end
end

-- What a key is after a change that leaves a value of this length; and the answer if there is no room for that.
local function plan(edit, length, new_tags)
  local new = { tags = new_tags, at = end_of(edit.expiry) }
  if not fenced then return new end
  local bytes, was_lock, stale = traits(z)
  -- Nobody knows on which condition a key of an earlier format was set.
  if present and not z then was_lock = ttl >= 0 and call('HSTRLEN', record, 'v') <= LOCK_BYTES_MAX end
  local is_taken = edit.kind == 'S' and edit.condition == 'a'
  new.is_lock = edit.kind ~= 'L' and new.at and length <= LOCK_BYTES_MAX and (is_taken or was_lock)
  if edit.kind ~= 'T' then stale = edit.stale ~= '0' and edit.stale end
  new.stale = new.at and stale and integer(stale) or nil
  new.bytes = cost(key, length, new_tags, new.at)
  outlive(mark, new.at)
  local before, after = sizes(key, mark)
  return new, lacks_room(key, before + (bytes or 0), after + new.bytes, edit.limit)
end

-- Ends a change whose record was written; `sent`: it holds what the caller sent.
local function changed(new, version, outcome, sent)
  if outcome ~= 'P' or tonumber(version) > tonumber(known().version) then set_version(version) end
  list(new, version)
  save(key, mark)
  sweep(SWEEP)
  if sent then return { 's', version, outcome, new.at and new.at - now or -1 } end
  return answer(outcome)
end

local function put(edit, version, outcome)
  local new, full = plan(edit, #edit.value, edit.tags)
  if full then return full end
  local done = pcall('HSET', record, 'v', edit.value, 'n', version, 't', edit.tags, 'i', id, 'o', outcome)
  if is_error(done) then return refused(done) end
  return changed(new, version, outcome, true)
end

local function touch(edit)
  local new, full = plan(edit, call('HSTRLEN', record, 'v'), tags)
  if full then return full end
  local version = next_version()
  -- A lock must be renewed even if Redis is full.
  small()
  call('HSET', record, 'n', version, 'i', id, 'o', 'S')
  return changed(new, version, 'S')
end

local function delete()
  remove()
  set_version(next_version())
  outlive(mark, now)
  save(key, mark)
  call('SET', gone, id .. 'D1', 'PX', GONE_MS)
  sweep(SWEEP)
  return answer('D1')
end

-- What changes nothing is not remembered: done again, it has no second effect either.
local function unchanged(edit, outcome)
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
local function increment(edit)
  local new, full = plan(edit, 0, tags)
  if full then return full end
  local done = pcall('HINCRBY', record, 'v', edit.value)
  if is_error(done) then
    outlive(mark, end_of('k'))
    if find(done.err, 'hash value is not an integer', 1, true) then return unchanged(edit, 'X') end
    if find(done.err, 'would overflow', 1, true) then return unchanged(edit, 'O') end
    return refused(done)
  end
  local version, outcome = next_version(), 'N' .. call('HGET', record, 'v')
  call('HSET', record, 'n', version, 'i', id, 'o', outcome)
  return changed(new, version, outcome)
end

local function holds(condition)
  if condition == '' then return true end
  if condition == 'a' then return not present end
  if condition == 'p' then return present end
  return present == sub(condition, 2)
end

local function takes(epoch, fence, generation)
  if known().serving ~= epoch then return false end
  if fence == '' then return true end
  return tonumber(generation) >= (tonumber(call('HGET', base .. 'f', fence)) or 0)
end

-- The outcome if the mark of the key refuses an edit; otherwise the mark takes note of it.
local function refusal(edit)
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

local function execute(edit)
  local kind = edit.kind
  if kind == 'P' then
    -- It was acknowledged: a memory that is full since then must take it.
    small()
    return put(edit, edit.number, 'P')
  end
  if not holds(edit.condition) then return unchanged(edit, 'U' .. (present or '')) end
  if kind == 'S' or kind == 'O' or kind == 'L' then return put(edit, next_version(), 'S') end
  if kind == 'I' then
    if present then return increment(edit) end
    return put(edit, next_version(), 'N' .. edit.value)
  end
  if not present then return unchanged(edit, kind == 'T' and 'U' or 'D0') end
  if kind == 'T' then return touch(edit) end
  return delete()
end

-- W, key, epoch, "<partition> <node>" or nothing for a home, generation, id, and the edit. Its kinds: S set, O set that
-- takes no lock, D delete, I increment by `value`, T touch, L fill by the ticket `number`, P put with the version `number`.
-- Its arguments follow `at`.
local function write(at)
  key, id, is_kept = ARGV[at + 2], ARGV[at + 6], false
  record, gone = base .. 'k:' .. key, base .. 'g:' .. key
  local held = call('HMGET', record, 'n', 'i', 'o', 't', 'z')
  local last, outcome = held[2], held[3]
  present, tags, z = held[1], held[4] or '', held[5]
  ttl = present and ttl_of(record, z)
  if present and not ttl then present, is_kept, last = false, true, nil end
  if not present then
    local kept = call('GET', gone)
    if kept then last, outcome = sub(kept, 1, 16), sub(kept, 17) end
  end
  if last == id then return answer(outcome) end
  if not takes(ARGV[at + 3], ARGV[at + 4], ARGV[at + 5]) then return { 'x' } end
  local edit = {
    kind = ARGV[at + 7], condition = ARGV[at + 8], value = ARGV[at + 9], tags = ARGV[at + 10], expiry = ARGV[at + 11],
    fence = ARGV[at + 12], number = ARGV[at + 13], stale = ARGV[at + 14], limit = ARGV[at + 15]
  }
  -- Data of an earlier format has taken the place of the store: no mark could be kept.
  if not fenced and (edit.fence ~= '' or edit.kind == 'L') then return { 'x' } end
  mark = mark_of(key)
  local was_loading, why = mark.ticket, refusal(edit)
  if why then
    save(key, mark)
    return answer(why)
  end
  local done = execute(edit)
  if was_loading and not mark.ticket and edit.kind ~= 'L' and (done[1] == 'r' or done[1] == 'f') then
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
  for at = 0, #ARGV - 1, WRITE_ARGUMENTS do
    local answer = write(at)
    if is_error(answer) then break end
    answers[#answers + 1] = answer
  end
  return answers
end

-- Here, because each call makes all functions anew that stand before its end.
if ARGV[1] == 'W' then return settle(#ARGV > WRITE_ARGUMENTS and writes() or write(0)) end

