-- Commands that set or move.

parts.set = is_rare and function()
  local SCHEDULES_MAX = 1000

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

  -- Like `dead_letters` without ids, but skips renamed dead letters. There may be more of those than one call can
  -- read, so `Rx` tells the next call where to continue.
  local function oldest_not_renamed(at)
    local cursor = call('HGET', C, 'Rx')
    local rank = cursor and call('ZRANK', X, cursor)
    local from = rank and rank + 1 or 0
    local unread = call('ZCARD', X) - from
    local wanted, most = tonumber(ARGV[at]), min(unread, MOVED_JOBS)
    local ids, letters, read, skipped = {}, {}, 0, nil
    while #ids < wanted and read < most do
      local members, page = call('ZRANGE', X, from + read, from + min(read + wanted - #ids, most) - 1), {}
      for n, member in ipairs(members) do page[n] = id_of(member) end
      cut_to_fit(page, D, WORK_MAX - work, MOVED)
      for n, letter in ipairs(fetch('HMGET', D, page)) do
        if need('dead').is_renamed(letter) then
          skipped = members[n]
        else
          ids[#ids + 1], letters[#letters + 1] = page[n], letter
        end
      end
      read = read + #page
      if #page < #members or work >= WORK_MAX then break end
    end
    local left = min(wanted - #ids, unread - read)
    if left > 0 and skipped then call('HSET', C, 'Rx', skipped) end
    if left == 0 and cursor then call('HDEL', C, 'Rx') end
    return ids, letters, at + 2, pack('>I4I4', 0, left)
  end

  local function redrive(at)
    local choose = tonumber(ARGV[at + 1]) == 0 and oldest_not_renamed or dead_letters
    local ids, letters, after, rest = choose(at)
    local records = {}
    for n, id in ipairs(ids) do
      local _, _, marks, record = open_dead(letters[n])
      local _, _, _, priority, size, _, _, _, _, ttl = unpackb(HEAD, record)
      local is_ready, long_ttl = true, nil
      if extras then is_ready, long_ttl = need('extra').revive(id, record) end
      local ends = ttl > 0 and now + (long_ttl or ttl) or 0
      records[n] = record
      add('records', id, sub(record, 1, 12) .. pack('>I6', ends) .. sub(record, 19))
      -- Who had it last is all that is kept of its former life.
      if marks ~= '' then
        local consumer = sub(marks, 15, 14 + byte(marks, 14))
        add('marks', id, need('settle').write_marks(0, 0, NO_TOKEN, consumer, '\0'))
      end
      if ends > 0 then add('live', integer(ends), member_of(record, id)) end
      if is_ready then enqueue('tail', priority, id) end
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

  -- Unlinks the keys with these letters.
  local function unlink(letters)
    local keys = {}
    for letter in string.gmatch(letters, '.') do keys[#keys + 1] = base .. letter end
    call('UNLINK', unpack(keys))
  end

  local function purge(at)
    local count = call('HLEN', B)
    if extras then need('groups').purge() end
    local keys = { B, L, W, Z, M, E, G, base .. 'S' }
    for priority = 0, 9 do keys[#keys + 1] = base .. 'r' .. priority end
    call('UNLINK', unpack(keys))
    if extras then unlink('us') end
    s.bytes, s.stale, s.lists, s.padded = 0, 0, 0, 0
    s.purged = s.purged + count
    return count, at
  end

  -- Remembered pops go by themselves: their leases are lost, so they give nothing.
  local function delete(at)
    local count = call('HLEN', B) + call('HLEN', D)
    limits.group = 0
    purge(at)
    for _, set in ipairs(slices) do
      for slice = set.first, floor(set.ends / set.width) do
        call('UNLINK', base .. 't' .. set.width .. '.' .. integer(slice))
      end
    end
    unlink('dxcvjifqoykWL')
    for name in pairs(s) do s[name] = 0 end
    slices, slices_changed, packed, paused = {}, false, false, false
    packed_settings, had_extras, extras, alarm = false, false, false, false
    set_limits(false)
    return count, at
  end

  local function pause(at)
    if not paused then call('HSET', C, 'P', integer(now)) end
    call('HSET', C, 'B', ARGV[at + 1])
    paused = ARGV[at]
    call('HSET', C, 'p', paused)
    return 1, at + 2
  end

  local function resume(at)
    if paused then
      call('HDEL', C, 'p', 'P', 'B')
      paused, woken = false, true
    end
    return 1, at
  end

  local function whole_rate(text)
    return text and text ~= '' and unpackb('>I4', text, 14) or 0
  end

  local DEFAULT_LIMITS = pack('>I8I1I4I4I4I8', 0, 0, 0, 0, 0, DEFAULT_DEDUP)

  local function store_limits(text)
    -- A client that knows only whole rates must be able to change the rate.
    if packed_settings and whole_rate(text) ~= whole_rate(packed_limits) then
      packed_settings = sub(packed_settings, 1, -9) .. NO_TOKEN
      call('HSET', C, 'o', packed_settings)
    end
    set_limits(text ~= DEFAULT_LIMITS and text)
    if packed_limits then call('HSET', C, 'l', text) else call('HDEL', C, 'l') end
    woken = true
  end

  local function store_settings(text)
    local rate, before = sub(text, -8), packed_settings and sub(packed_settings, -8)
    local group = limits.group
    packed_settings = text
    call('HSET', C, 'o', packed_settings)
    set_limits(packed_limits)
    if limits.group ~= group then need('groups').readmit('-') end
    -- Or the first job under a rate of one a day would wait for a day.
    if rate ~= NO_TOKEN and rate ~= before then s.level, s.filled = max(limits.burst, 1) * limits.per, now end
    extras, woken = extras or settings.retention, true
  end

  local function limit(at)
    store_limits(ARGV[at])
    return 1, at + 1
  end

  local function configure(at)
    store_settings(ARGV[at])
    return 1, at + 1
  end

  -- The new bytes where the mask has one of these letters, and the old ones elsewhere.
  local function merged(old, new, mask, letters)
    local bytes = {}
    for at = 1, #new do bytes[at] = sub(string.find(letters, sub(mask, at, at), 1, true) and new or old, at, at) end
    return concat(bytes)
  end

  -- `limits, mask, SETTINGS, mask`, y if the queue must have settings, the threshold, and whether dead letters may be deleted:
  -- see `encode_settings_change` in `options.rs`.
  local function adjust(at)
    if packed_settings and sub(ARGV[at + 4], 2) == '!' then return 1, at + 7 end
    if ARGV[at + 6] == 'n' then call('HDEL', C, 'K') elseif ARGV[at + 6] == 'y' then call('HSET', C, 'K', 1) end
    if ARGV[at + 5] == '-' then call('HDEL', C, 'W') elseif ARGV[at + 5] ~= '' then call('HSET', C, 'W', ARGV[at + 5]) end
    local follows = limits.burst == 0 or limits.burst == floor(whole_rate(packed_limits) / 10)
    local own = packed_settings and merged(packed_settings, ARGV[at + 2], ARGV[at + 3], 'y')
    store_limits(merged(packed_limits or DEFAULT_LIMITS, ARGV[at], ARGV[at + 1], follows and 'y?' or 'y'))
    if own or sub(ARGV[at + 4], 1, 1) == 'y' then store_settings(own or ARGV[at + 2]) end
    return 1, at + 7
  end

  local function clear_fence(at)
    return call('HDEL', base .. 'f', ARGV[at]), at + 1
  end

  -- `name, expected stamp, SCHEDULE`, each empty for none, and a push of one job or none. Gives 1 if it is swapped, 0
  -- for another stamp, 2 if the job was refused, 3 for too many schedules, 4 without memory.
  local function swap(at)
    local name, expected, new, after = ARGV[at], ARGV[at + 1], ARGV[at + 2], at + 4 + tonumber(ARGV[at + 3]) * 2
    local records, times, names = base .. 'q', base .. 'o', base .. 'y'
    local old = call('HGET', records, name) or ''
    work = work + #old + #new
    if sub(old, 1, 8) == sub(new, 1, 8) then return 1, after end
    if sub(old, 1, 8) ~= expected then return 0, after end
    if old == '' and call('HLEN', records) >= SCHEDULES_MAX then return 3, after end
    if full and (old == '' or after > at + 4) then return 4, after end
    if after > at + 4 and string.find(need('push').run(at + 3)[1], '[fen]') then return 2, after end
    if new == '' then
      call('HDEL', records, name)
      call('ZREM', times, name)
      call('ZREM', names, name)
    else
      local due = unpackb('>I6', new, 9)
      call('HSET', records, name, new)
      call('ZADD', times, integer(due > 0 and due - 1 or NEVER), name)
      if old == '' then call('ZADD', names, 0, name) end
    end
    alarm = call('ZRANGE', times, 0, 0, 'WITHSCORES')[2] or false
    if alarm then call('HSET', C, 'a', alarm) else call('HDEL', C, 'a') end
    return 1, after
  end

  -- Redis has a clock of its own.
  local function set_clock(at)
    return 1, at
  end

  -- Removes a queue of this partition that has nothing but counters, to make room for this one.
  local function forget_spare_queue()
    for _, name in ipairs(call('ZRANGE', NAMES, 0, -1)) do
      local other = slot .. name .. ':'
      local is_spare = call('EXISTS', other .. 'b', other .. 'd', other .. 'j', other .. 'f', other .. 'q') == 0
      if is_spare then
        local pause, limited, set, windows = unpack(call('HMGET', other .. 'c', 'p', 'l', 'o', 'd'))
        is_spare = not (pause or limited or set)
        for from = 1, #(windows or ''), 32 do is_spare = is_spare and unpackb('>I8', windows, from + 24) <= now end
      end
      if is_spare then
        local keys = { other .. 'c', other .. 'w', other .. 'g' }
        for priority = 0, 9 do keys[#keys + 1] = other .. 'r' .. priority end
        call('UNLINK', unpack(keys))
        call('ZREM', NAMES, name)
        return true
      end
    end
  end

  return {
    Z = pause, R = resume, L = limit, U = purge, W = delete, D = redrive, X = purge_dead, F = configure,
    M = adjust, E = clear_fence, Y = swap, N = set_clock, forget_spare_queue = forget_spare_queue
  }
end
