-- The way to the dead letters, and what a job leaves behind in a list.

parts.dead = function()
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

  return { trim = trim, trim_all = trim_all, bury = bury, unbury = unbury }
end
