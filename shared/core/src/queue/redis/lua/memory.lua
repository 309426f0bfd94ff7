-- What a queue does when Redis is short of memory. `budget.rs` and `trim.rs` have the same rules for Raft.

parts.memory = is_rare and function()
  local AWAITED_MS = 600000
  local RECENT_MS = 10000
  -- How much one command reads to find what it can trim.
  local SCAN_ITEMS, SCAN_BYTES = 1000, 8388608

  local function trim_results(most, keep)
    most = min(most, call('ZCARD', base .. 'i') - keep)
    if most <= 0 then return 0 end
    local old, recent, awaited, bytes = {}, {}, {}, 0
    for _, id in ipairs(call('ZRANGE', base .. 'i', 0, most + SCAN_ITEMS - 1)) do
      local ended = call('HGET', base .. 'j', id)
      local age = now - unpackb('>I6', ended)
      local list = need('extra').generation_of(ended) and age < AWAITED_MS and awaited or age < RECENT_MS and recent or old
      if #list < most then list[#list + 1] = id end
      bytes = bytes + #ended
      if #old == most or bytes >= SCAN_BYTES then break end
    end
    local ids = #old > 0 and old or #recent > 0 and recent or awaited
    need('extra').forget_ends(ids)
    return #ids
  end

  local function shorten_marks(marks)
    return shorten_errors(marks, true)
  end

  local function shorten_letter(letter)
    local _, cause, marks, record = open_dead(letter)
    marks = shorten_marks(marks)
    return sub(letter, 1, 8 + #cause) .. pack('>I4', #marks) .. marks .. record
  end

  -- Removes the progress of an ended delivery from a job's extra fields. Returns '' if no field is left.
  local function drop_progress(packed, id)
    local extra = cmsgpack.unpack(packed)
    if not extra.progress or call('HEXISTS', W, id) == 1 then return packed end
    extra.progress = nil
    return next(extra) and cmsgpack.pack(extra) or ''
  end

  -- Shortens at most `most` values of the hash with that suffix, starting where the last command stopped.
  local function trim_errors(suffix, shorten, most)
    local key, count, items, bytes = base .. suffix, 0, 0, 0
    if most == 0 or call('EXISTS', key) == 0 then return 0 end
    local cursor = call('HGET', C, 'E' .. suffix) or '0'
    repeat
      local found
      cursor, found = unpack(call('HSCAN', key, cursor, 'COUNT', 4))
      for at = 1, #found, 2 do
        local short = shorten(found[at + 1], found[at])
        if count < most and #short < #found[at + 1] then
          if short == '' then call('HDEL', key, found[at]) else call('HSET', key, found[at], short) end
          count = count + 1
        end
        items, bytes = items + 1, bytes + #found[at + 1]
      end
    until cursor == '0' or count == most or items >= SCAN_ITEMS or bytes >= SCAN_BYTES
    call('HSET', C, 'E' .. suffix, cursor)
    return count
  end

  -- Reads dead letters from rank `from` on. Returns the ids and records of at most `most` whose cause is wanted, and how
  -- many others it has passed.
  local function find_letters(from, most, is_wanted)
    local ids, records, skipped, bytes = {}, {}, 0, 0
    for _, member in ipairs(call('ZRANGE', X, from, from + SCAN_ITEMS - 1)) do
      local letter = call('HGET', D, id_of(member))
      local _, cause, _, record = open_dead(letter)
      if is_wanted(cause) then ids[#ids + 1], records[#ids + 1] = id_of(member), record else skipped = skipped + 1 end
      bytes = bytes + #letter
      if #ids == most or bytes >= SCAN_BYTES then break end
    end
    return ids, records, skipped
  end

  -- Dead letters have no index by cause, so each command looks at the next ones for expired and dropped jobs. If it
  -- finds none, it deletes the oldest, provided that the queue allows that.
  local function delete_letters(most)
    local DROPPED = 'dropped: the queue was full'
    local deletes, cursor, bounds = unpack(call('HMGET', C, 'K', 'Ex', 'l'))
    if not deletes and not (bounds and byte(bounds, 9) == 1) then return 0 end
    cursor = tonumber(cursor or 0)
    if cursor >= call('ZCARD', X) then cursor = 0 end
    local ids, records, skipped = find_letters(cursor, most, function(cause)
      return sub(cause, 1, #DROPPED) == DROPPED or (deletes and cause == EXPIRED)
    end)
    cursor = cursor + skipped
    if #ids == 0 and deletes then
      ids, records = find_letters(0, most, function() return true end)
      cursor = max(cursor - #ids, 0)
    end
    need('dead').unbury(ids, records)
    s.purged = s.purged + #ids
    call('HSET', C, 'Ex', cursor)
    call('HINCRBY', C, 'F', #ids)
    return #ids
  end

  -- Arguments: the most items, and how many results to keep, `dead` to delete dead letters, or nothing to trim errors.
  -- Returns the number of trimmed items.
  local function trim(at)
    local most, keep, count = tonumber(ARGV[at]), tonumber(ARGV[at + 1]), nil
    local used, limit = need('reserve').server_memory()
    -- In a Redis Cluster, it may be another server that is short of memory.
    if used < limit * 0.8 then return 0, at + 2 end
    if ARGV[at + 1] == 'dead' then
      work = WORK_MAX
      -- The memory that a backup takes is free again when it ends.
      if call('EXISTS', BACKUPS) == 1 then return 0, at + 2 end
      -- Another node may have made room already.
      count = used >= limit * 0.9 and delete_letters(most) or 0
      -- Redis 8 counts Lua's garbage as used memory, so what was read would take the room that was made.
      collectgarbage()
      return count, at + 2
    elseif keep then
      count = trim_results(most, keep)
    else
      count = trim_errors('m', shorten_marks, most)
      count = count + trim_errors('d', shorten_letter, most - count)
    end
    if count > 0 then call('HINCRBY', C, keep and 'R' or 'E', count) end
    if not keep then
      count = count + trim_errors('u', drop_progress, most - count)
      count = count + trim_errors('v', drop_progress, most - count)
    end
    work = WORK_MAX
    collectgarbage()
    return count, at + 2
  end

  return { H = trim }
end
