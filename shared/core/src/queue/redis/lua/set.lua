-- Commands that set or move.

parts.set = function()
  -- Dead letters by id, or the oldest: ids and their values, each once, and not many more than a call may move.
  -- And what the next call goes on with: how many of the named ids are gone through, and how many letters are left
  -- to move. A letter that has died again by then is not among them.
  local function dead_letters(at)
    local wanted, count = tonumber(ARGV[at]), tonumber(ARGV[at + 1])
    local most = min(wanted, MOVED_JOBS)
    local ids, places, seen, chosen = {}, {}, {}, {}
    if count > 0 then
      for n = 1, count do
        -- One more than is moved tells that some are left.
        if #ids == min(wanted, most + 1) then break end
        local id = ARGV[at + 1 + n]
        if call('HEXISTS', D, id) == 1 then ids[#ids + 1], places[#places + 1] = id, n end
      end
      ids[most + 1] = nil
      work = work + count * SEEN
    else
      wanted = min(wanted, call('ZCARD', X))
      for n, member in ipairs(call('ZRANGE', X, 0, most - 1)) do ids[n] = id_of(member) end
    end
    cut_to_fit(ids, D, WORK_MAX - work, MOVED)
    for _, id in ipairs(ids) do
      if not seen[id] then chosen[#chosen + 1], seen[id] = id, true end
    end
    local left = (count == 0 or #places > #ids) and wanted - #ids or 0
    return chosen, fetch('HMGET', D, chosen), at + 2 + count, pack('>I4I4', places[#ids] or 0, left)
  end

  local function redrive(at)
    local ids, letters, after, rest = dead_letters(at)
    local records = {}
    for n, id in ipairs(ids) do
      local _, _, marks, record = open_dead(letters[n])
      local _, _, _, priority, size, _, _, _, _, ttl = unpackb(HEAD, record)
      local ends = ttl > 0 and now + ttl or 0
      records[n] = record
      add('records', id, sub(record, 1, 12) .. pack('>I6', ends) .. sub(record, 19))
      -- Who had it last is all that is kept of its former life.
      if marks ~= '' then
        local consumer = sub(marks, 15, 14 + byte(marks, 14))
        add('marks', id, need('settle').write_marks(0, 0, NO_TOKEN, consumer, '\0'))
      end
      if ends > 0 then add('live', integer(ends), member_of(record, id)) end
      enqueue('tail', priority, id)
      s.bytes = s.bytes + size
    end
    need('dead').unbury(ids, records)
    flush()
    s.redriven = s.redriven + #ids
    woken = woken or #ids > 0
    return #ids, after, rest
  end

  local function purge_dead(at)
    local ids, letters, after, rest = dead_letters(at)
    local records = {}
    for n in ipairs(ids) do
      local _
      _, _, _, records[n] = open_dead(letters[n])
    end
    need('dead').unbury(ids, records)
    s.purged = s.purged + #ids
    return #ids, after, rest
  end

  local function purge(at)
    local count = call('HLEN', B)
    local keys = { B, L, W, Z, M, E, G }
    for priority = 0, 9 do keys[#keys + 1] = base .. 'r' .. priority end
    call('UNLINK', unpack(keys))
    s.bytes, s.stale, s.lists, s.padded = 0, 0, 0, 0
    s.purged = s.purged + count
    return count, at
  end

  -- Remembered pops go by themselves: their leases are lost, so they give nothing.
  local function delete(at)
    local count = call('HLEN', B) + call('HLEN', D)
    purge(at)
    for _, set in ipairs(slices) do
      for slice = set.first, set.last do
        call('UNLINK', base .. 't' .. set.width .. '.' .. integer(slice))
      end
    end
    call('UNLINK', D, X, C)
    for name in pairs(s) do s[name] = 0 end
    slices, slices_changed, packed, paused = {}, false, false, false
    set_limits(false)
    return count, at
  end

  local function pause(at)
    paused = ARGV[at]
    call('HSET', C, 'p', paused)
    return 1, at + 1
  end

  local function resume(at)
    if paused then
      call('HDEL', C, 'p')
      paused, woken = false, true
    end
    return 1, at
  end

  local function limit(at)
    set_limits(ARGV[at])
    if ARGV[at] == '' then call('HDEL', C, 'l') else call('HSET', C, 'l', ARGV[at]) end
    woken = true
    return 1, at + 1
  end

  return {
    Z = pause, R = resume, L = limit, U = purge, W = delete, D = redrive, X = purge_dead
  }
end
