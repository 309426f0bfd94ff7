-- What only some jobs have: their EXTRA, their place in a group, and what follows when they end. These calls go to
-- Redis at once, one job at a time, but for the lists.

parts.extra = is_rare and function()
  local U, V, NEXT = base .. 'u', base .. 'v', base .. 's'
  local H, K, J, I = base .. 'h', base .. 'k', base .. 'j', base .. 'i'
  local ADMITTED_MAX = 100
  local READMITTED_MAX = 20
  local ENDS_MAX = 100000
  local DEFAULT_RETENTION = 3600000

  -- An empty table if it has none. `key`: where those of dead letters are.
  local function get(id, key)
    local value = call('HGET', key or U, id)
    return value and cmsgpack.unpack(value) or {}
  end

  local function put(id, extra, key)
    if next(extra) then call('HSET', key or U, id, cmsgpack.pack(extra)) else call('HDEL', key or U, id) end
  end

  local function prefix_of(group)
    return char(#group) .. group
  end

  local function admitted(group)
    return tonumber(call('HGET', K, group) or 0)
  end

  -- The entry of the job that is admitted next, and its MEMBER.
  local function next_of(group)
    local prefix = prefix_of(group)
    local entry = call('ZRANGEBYLEX', H, '[' .. prefix, '(' .. prefix .. '\255', 'LIMIT', 0, 1)[1]
    return entry, entry and sub(entry, -23)
  end

  local function has_room(group)
    return limits.group == 0 or admitted(group) < limits.group
  end

  -- One at a time, jobs run in the order of their pushes, whatever their priority.
  local function rank_of(member)
    return limits.group == 1 and 0 or 9 - priority_of(member)
  end

  local function set_aside(member, extra)
    extra.waiting = prefix_of(extra.group) .. char(rank_of(member)) .. member
    call('ZADD', H, 0, extra.waiting)
    call('ZADD', Z, integer(NEVER), member)
  end

  local function enter(extra)
    extra.admitted = true
    call('HINCRBY', K, extra.group, 1)
  end

  -- The job gives up its place. True: there is room for another.
  local function leave(extra)
    local was_admitted = extra.admitted
    if extra.waiting then call('ZREM', H, extra.waiting) end
    if was_admitted and call('HINCRBY', K, extra.group, -1) <= 0 then call('HDEL', K, extra.group) end
    extra.waiting, extra.admitted = nil, nil
    return was_admitted
  end

  -- A job that is due takes its place in its group, if it has one. False: it waits there. The caller stores `extra`.
  local function join(member, extra)
    if not extra.group or extra.admitted then return true end
    work = work + HANDLED * 2
    if not has_room(extra.group) or next_of(extra.group) then
      set_aside(member, extra)
      return false
    end
    enter(extra)
    return true
  end

  -- Makes waiting jobs of a group ready, as far as it has room.
  local function admit(group)
    for _ = 1, ADMITTED_MAX do
      local entry, member = next_of(group)
      if not entry or not has_room(group) then return end
      local id = id_of(member)
      local extra = get(id)
      leave(extra)
      enter(extra)
      put(id, extra)
      call('ZREM', Z, member)
      enqueue('tail', priority_of(member), id)
      woken, work = true, work + MOVED
      -- More have room only after the limit was raised: each of those that are admitted admits others.
      if work >= WORK_MAX * 2 then return end
    end
  end

  -- Goes on to admit the jobs for which a new limit has made room, from there or from where the last call has stopped.
  -- True: some may be left.
  local function readmit(from)
    from = from or call('HGET', C, 'w')
    for _ = 1, READMITTED_MAX do
      local entry = call('ZRANGEBYLEX', H, from, '+', 'LIMIT', 0, 1)[1]
      if not entry then
        from = nil
        break
      end
      local group = sub(entry, 2, 1 + byte(entry))
      admit(group)
      if not has_room(group) or not next_of(group) then from = '(' .. prefix_of(group) .. '\255' end
      if work >= WORK_MAX / 2 then break end
    end
    if from then call('HSET', C, 'w', from) else call('HDEL', C, 'w') end
    flush_lists('RPUSH', 'tail')
    return from ~= nil
  end

  -- Before a job is delivered. False: it was set aside instead, because its group has too many admitted jobs, or a
  -- job that comes before it waits.
  local function deliver(id, record, was_delivered)
    local extra = get(id)
    work = work + HANDLED
    if extra.group and limits.group > 0 then
      local member, entry = member_of(record, id), next_of(extra.group)
      local is_behind = false
      if entry and not was_delivered then
        local rank, no = unpackb('>I1I6', entry, #entry - 23)
        local own = rank_of(member)
        is_behind = rank < own or (rank == own and no < unpackb('>I6', member))
      end
      if is_behind or admitted(extra.group) > limits.group then
        leave(extra)
        set_aside(member, extra)
        put(id, extra)
        admit(extra.group)
        work = work + MOVED
        return false
      end
    end
    if extra.progress or extra.moved then
      extra.progress, extra.moved = nil, nil
      put(id, extra)
    end
    return true
  end

  -- Its time limit, if the delivery with that token has reached it by then. A token is the time of its pop.
  local function exceeded_limit(extra, token8, at)
    return extra.timeout and at >= floor(unpackb('>I8', token8) / 1000) + extra.timeout and extra.timeout
  end

  -- Whether the consumer of a job may go on.
  local function is_renewable(id, token8)
    local extra = get(id)
    return not extra.cancelled and not exceeded_limit(extra, token8, now)
  end

  local function forget_ends(ids)
    many('HDEL', J, ids)
    many('ZREM', I, ids)
  end

  local function keep_end(one, extra)
    local unasked = (one.how == 'cancelled' or one.result) and DEFAULT_RETENTION or 0
    local kept = extra.retention or (settings and settings.retention) or unasked
    if kept == 0 then return end
    local how = one.how == 'cancelled' and 'c' or one.result and 'r' or 'd'
    call('HSET', J, one.id, pack('>I6I6', now, now + kept) .. how .. (one.result or ''))
    call('ZADD', I, integer(now + kept), one.id)
    if call('ZCARD', I) > ENDS_MAX then forget_ends(call('ZRANGE', I, 0, 0)) end
  end

  -- A dead letter is removed.
  local function discard_letter(id)
    local _, _, _, record = open_dead(call('HGET', D, id))
    need('dead').unbury({ id }, { record })
    s.purged, work = s.purged + 1, work + #record
  end

  -- One job is done, dead, cancelled or replaced, and that is written.
  local function after_end(one)
    local id = one.id
    local extra = get(id)
    local has_successor = extra.successor
    if next(extra) then call('HDEL', U, id) end
    if leave(extra) then admit(extra.group) end
    local successor = has_successor and call('HGET', NEXT, id)
    if successor then call('HDEL', NEXT, id) end
    if one.how == 'replaced' then return end
    if successor then
      if one.how == 'dead' then discard_letter(id) else need('window').forget_id(id) end
      local head, from = unpackb('>I4c0', successor)
      local options = need('options').read(head)
      options.marks, options.cause = nil, nil
      need('push').take_in(id, head, sub(successor, from), options)
      work = work + MOVED + #successor
      flush()
    elseif one.how ~= 'dead' then
      keep_end(one, extra)
    elseif next(extra) then
      extra.moved = nil
      put(id, extra, V)
    end
  end

  -- The end of `flush`. True: there is more to write.
  local function flush_ends()
    local fresh, ended = later.fresh, later.ended
    later.fresh, later.ended = nil, nil
    if fresh and call('EXISTS', J) == 1 then forget_ends(fresh) end
    for _, one in ipairs(ended or {}) do after_end(one) end
    return ended
  end

  -- A dead letter is ready again. False: it waits for its group.
  local function revive(id, record)
    local extra = get(id, V)
    local is_ready = join(member_of(record, id), extra)
    put(id, extra)
    return is_ready, extra.ttl
  end

  -- Takes a ready or delayed job out of its list, or out of `z`. It keeps its record.
  local function take_out(id, member)
    if call('ZREM', Z, member) == 1 then return end
    call('HINCRBY', G, char(priority_of(member)) .. id, 1)
    s.stale = s.stale + 1
    need('dead').trim(priority_of(member))
  end

  -- Removes a job that is in no list and has no lease; `head` is that of its record.
  local function discard(id, head, how)
    local size, headers = unpackb('>I4I2', head, 20)
    s.bytes, s.purged, work = s.bytes - size, s.purged + 1, work + (size + headers) / FREED
    call('HDEL', B, id)
    call('HDEL', M, id)
    call('ZREM', E, member_of(head, id))
    has_ended(id, how)
  end

  return {
    get = get, put = put, join = join, leave = leave, deliver = deliver, exceeded_limit = exceeded_limit,
    is_renewable = is_renewable, forget_ends = forget_ends, discard_letter = discard_letter, flush = flush_ends,
    revive = revive, readmit = readmit, take_out = take_out, discard = discard
  }
end
