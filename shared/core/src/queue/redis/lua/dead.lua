-- The way to the dead letters, and what a job leaves behind in a list.

parts.dead = function()
  -- As in `id.rs`.
  local RENAMED = '~dead-'
  local ID_MAX = 128

  -- Takes entries off the head that stand for no job, so that the first one does; or as many as a call may.
  local function trim(priority)
    local list = list_of(priority)
    local part = 64
    while s.stale > 0 do
      if met >= STALE_MAX then
        s.lists = bit.bor(s.lists, UNTRIMMED)
        return
      end
      local ids = call('LRANGE', list, 0, min(part, STALE_MAX - met) - 1)
      if #ids == 0 then return end
      part, work = CHUNK, work + #ids * SEEN
      local names = {}
      for at, id in ipairs(ids) do names[at] = char(priority) .. id end
      local counts, left, stale = call('HMGET', G, unpack(names)), {}, 0
      for at, name in ipairs(names) do
        local count = left[name] or tonumber(counts[at] or 0)
        if count == 0 then break end
        left[name] = count - 1
        stale = at
      end
      if stale == 0 then return end
      call('LPOP', list, stale)
      s.stale, met = s.stale - stale, met + stale
      local gone = {}
      for name, count in pairs(left) do
        if count == 0 then gone[#gone + 1] = name else call('HSET', G, name, count) end
      end
      many('HDEL', G, gone)
      if stale < #ids then return end
    end
  end

  -- Goes on where an earlier call stopped; false: this one had to stop as well.
  local function trim_all()
    s.lists = s.lists - UNTRIMMED
    for priority = 0, 9 do
      if s.lists < UNTRIMMED then trim(priority) end
    end
    return s.lists < UNTRIMMED
  end

  -- They leave the dead letters.
  local function unbury(ids, records)
    local members = {}
    for n, id in ipairs(ids) do
      members[n] = member_of(records[n], id)
      s.dead_bytes = s.dead_bytes - unpackb('>I4', records[n], 20)
    end
    many('ZREM', X, members)
    many('HDEL', D, ids)
    if extras then many('HDEL', base .. 'v', ids) end
  end

  -- To the dead letters: id, marks and cause of each, which is ready, delayed or leased no more; and its record, if
  -- that was read already. Whoever made the list has counted the work.
  local function bury(list)
    local ids, letters, places, marked = {}, {}, {}, {}
    local since = integer(now)
    for at, one in ipairs(list) do
      local id = one.id
      local record = one.record or call('HGET', B, id)
      local size = unpackb('>I4', record, 20)
      if one.cause == EXPIRED then outlived = outlived + 1 end
      s.bytes, s.dead_bytes, s.died = s.bytes - size, s.dead_bytes + size, s.died + 1
      local letter = pack('>I6I2', now, #one.cause) .. one.cause .. pack('>I4', #one.marks)
        .. one.marks .. record
      ids[at] = id
      letters[at * 2 - 1], letters[at * 2] = id, letter
      places[at * 2 - 1], places[at * 2] = since, member_of(record, id)
      if one.marks ~= '' then marked[#marked + 1] = id end
    end
    many('HSET', D, letters)
    many('ZADD', X, places)
    many('HDEL', B, ids)
    many('HDEL', M, marked)
  end

  -- Whether the dead letter with this id has outlasted the dedup window.
  local function is_past_window(id)
    if later.dead then flush() end
    local letter = call('HGET', D, id)
    work = work + #letter
    return unpackb('>I6', letter) + limits.dedup <= now
  end

  -- Returns the text and the 16 bytes of a renamed id, as `JobId::renamed` and `JobId::bits` do.
  local function renamed_id(original, number)
    local PRIMES = { 4294967291, 4294967279, 4294967231, 4294967197 }
    local suffix = RENAMED .. integer(number)
    local to = min(#original, ID_MAX - #suffix)
    while to < #original and bit.band(byte(original, to + 1), 192) == 128 do to = to - 1 end
    local text, id = sub(original, 1, to) .. suffix, ''
    for _, prime in ipairs(PRIMES) do
      local rest = 1
      for at = 1, #text do rest = (rest * 256 + byte(text, at)) % prime end
      id = id .. pack('>I4', rest)
    end
    return text, id
  end

  local function is_renamed(letter)
    local _, _, _, record = open_dead(letter)
    return string.find(unpackb('>I1c0', record, HEAD_BYTES + 1), '~dead%-%d+$') ~= nil
  end

  -- The field under which `window` remembers the receipt that ended the last lease of a renamed dead letter.
  local function last_receipt_field(id, token8, how)
    return token8 .. sub(id, 9) .. char(how)
  end

  -- Frees an id by renaming the dead letter that has it, if any: see `rename_dead_letter` in `dead.rs`. All jobs must
  -- have been written, and the caller flushes afterwards.
  local function rename(id)
    local letter = call('HGET', D, id)
    if not letter then return end
    local since, _, marks, record = open_dead(letter)
    local original, rest_at = unpackb('>I1c0', record, HEAD_BYTES + 1)
    if original == '' then original = string.format(string.rep('%02x', 16), byte(id, 1, 16)) end
    local extra = extras and call('HGET', base .. 'v', id)
    local generation = extra and cmsgpack.unpack(extra).generation
    local number, stride = generation and 2 ^ 48 + unpackb('>I6', generation, 3) or unpackb('>I6', record), 0
    local text, new = renamed_id(original, number)
    while call('HEXISTS', D, new) == 1 or call('HEXISTS', B, new) == 1 do
      stride, work = stride + 1, work + HANDLED
      number = number + stride
      text, new = renamed_id(original, number)
    end
    call('HDEL', D, id)
    call('HSET', D, new, sub(letter, 1, #letter - #record + HEAD_BYTES) .. char(#text) .. text .. sub(record, rest_at))
    call('ZREM', X, member_of(record, id))
    call('ZADD', X, integer(since), member_of(record, new))
    if extra then
      call('HDEL', base .. 'v', id)
      call('HSET', base .. 'v', new, extra)
    end
    local how = marks ~= '' and byte(marks, 5) % 4 or 0
    if how > 0 and since + RECEIPT_MS > now then
      local token8 = sub(marks, 6, 13)
      add('acked', last_receipt_field(id, token8, how), token8 .. pack('>I8', now + RECEIPT_MS))
    end
    work = work + MOVED + 2 * #letter
  end

  -- Whether this receipt ended the last lease of a dead letter that was recently renamed.
  local function was_renamed_after(id, token8, how)
    return need('window').done_of({ last_receipt_field(id, token8, how) })[1] == token8
  end

  return {
    trim = trim, trim_all = trim_all, bury = bury, unbury = unbury, is_past_window = is_past_window, rename = rename,
    is_renamed = is_renamed, was_renamed_after = was_renamed_after
  }
end
