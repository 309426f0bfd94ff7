-- What only some jobs have: their EXTRA, and what follows when they end. These calls go to
-- Redis at once, one job at a time, but for the lists.

parts.extra = is_rare and function()
  local U, V, NEXT = base .. 'u', base .. 'v', base .. 's'
  local J, I = base .. 'j', base .. 'i'
  local DEFAULT_RETENTION = 3600000

  -- An empty table if it has none. `key`: where those of dead letters are.
  local function get(id, key)
    local value = call('HGET', key or U, id)
    return value and cmsgpack.unpack(value) or {}
  end

  local function put(id, extra, key)
    if next(extra) then call('HSET', key or U, id, cmsgpack.pack(extra)) else call('HDEL', key or U, id) end
  end

  -- A job that is due joins its group, if it has one. False: it waits there. The caller stores `extra`.
  local function join(member, extra)
    return not extra.group or need('groups').join(member, extra)
  end

  -- The job leaves its group, which may give a place to another.
  local function leave(extra)
    extra.begun = nil
    if extra.group and need('groups').leave(extra) then need('groups').admit(extra.group) end
  end

  -- Before a job is delivered. False: it was set aside instead. `refused`: what the jobs before it have shown.
  local function deliver(id, record, refused)
    local extra = get(id)
    work = work + HANDLED
    if extra.group and not need('groups').deliver(id, member_of(record, id), extra, refused) then
      return false
    end
    if extra.progress or extra.group then
      extra.progress = nil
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

  -- The generation of an END, if it has one.
  local function generation_of(ended)
    return ended and byte(ended, 13) < 97 and sub(ended, 14, 21)
  end

  -- New jobs have these ids. Those who wait for their ends still find them.
  local function make_way(ids)
    for n, ended in ipairs(fetch('HMGET', J, ids)) do
      local generation = generation_of(ended)
      if generation then
        call('HSET', J, ids[n] .. generation, ended)
        call('ZADD', I, integer((unpackb('>I6', ended, 7))), ids[n] .. generation)
        work = work + #ended
      end
    end
    forget_ends(ids)
  end

  -- The generation of what has this id. A job that has none gets the wanted one.
  local function await(id, wanted)
    local key = (call('HEXISTS', B, id) == 1 and U) or (call('HEXISTS', D, id) == 1 and V)
    if not key then
      local ended = call('HGET', J, id)
      return ended and unpackb('>I6', ended, 7) > now and generation_of(ended) or NO_TOKEN
    end
    local extra = get(id, key)
    if not extra.generation then
      -- Its request id may have been used before.
      forget_ends({ id .. wanted })
      extra.generation = wanted
      put(id, extra, key)
    end
    return extra.generation
  end

  local function keep_end(one, extra)
    local how = (one.how == 'cancelled' or extra.superseded) and 'c' or one.result and 'r' or 'd'
    if how ~= 'd' and one.how == 'done' and limits.dedup > 0 then
      add('done', one.id, one.detail .. pack('>I8', now + limits.dedup) .. '!')
    end
    local unasked = (how ~= 'd' or extra.generation) and DEFAULT_RETENTION or 0
    local kept = extra.retention or (settings and settings.retention) or unasked
    if kept == 0 then return end
    local rest = (extra.generation and string.upper(how) .. extra.generation or how) .. (how == 'r' and one.result or '')
    call('HSET', J, one.id, pack('>I6I6', now, now + kept) .. rest)
    call('ZADD', I, integer(now + kept), one.id)
  end

  -- Those who have waited for a cancelled job do not wait for the one that follows it. The caller stores `extra`.
  local function end_generation(id, extra)
    if extra.generation then keep_end({ id = id .. extra.generation, how = 'cancelled' }, extra) end
    extra.generation = nil
  end

  -- The lease of a job has ended, and it is back in the order of its group: another one may come before it.
  local function after_return(id, member, extra)
    if not extra.group then return end
    need('groups').line_up(member, extra)
    put(id, extra)
    need('groups').admit(extra.group)
  end

  -- What `has_ended` has noted of one job, now that it is written.
  local function after_end(one)
    local id = one.id
    if one.how == 'stale' then return need('groups').free_place(one.detail .. id) end
    local extra = get(id)
    if one.how == 'returned' and one.result == 'tail' then enqueue('tail', priority_of(one.detail), id) end
    if one.how == 'returned' and one.result == 'due' then call('ZADD', Z, integer(now), one.detail) end
    if one.how == 'returned' then return after_return(id, one.detail, extra) end
    local has_successor = extra.successor
    if next(extra) then call('HDEL', U, id) end
    leave(extra)
    local successor = has_successor and call('HGET', NEXT, id)
    if successor then call('HDEL', NEXT, id) end
    if one.how == 'replaced' then return end
    if successor then
      local generation = extra.generation
      if one.how == 'dead' then
        extra.successor, extra.superseded, extra.generation = nil, nil, nil
        put(id, extra, V)
        keep_for_backups({ id })
        need('dead').rename(id)
      else
        need('window').forget_id(id)
      end
      local head, from = unpackb('>I4c0', successor)
      local options = need('options').read(head)
      options.marks, options.cause, options.standing = nil, nil, nil
      options.generation = generation
      need('push').take_in(id, head, sub(successor, from), options)
      work = work + MOVED + #successor
      flush()
    elseif one.how ~= 'dead' then
      keep_end(one, extra)
    elseif next(extra) then
      put(id, extra, V)
    end
  end

  -- The end of `flush`. True: there is more to write.
  local function flush_ends()
    local fresh, ended = later.fresh, later.ended
    later.fresh, later.ended = nil, nil
    if fresh and call('EXISTS', J) == 1 then make_way(fresh) end
    for _, one in ipairs(ended or {}) do after_end(one) end
    return ended
  end

  -- A dead letter is ready again. False: it waits for its group.
  local function revive(id, record)
    local extra = get(id, V)
    extra.retry_until = nil
    local is_ready = join(member_of(record, id), extra)
    put(id, extra)
    return is_ready, extra.ttl
  end

  -- Takes a ready or delayed job out of its list, or out of `z`. It keeps its record.
  local function take_out(id, member)
    if call('ZREM', Z, member) == 1 then
      call('ZREM', base .. 'S', member)
      return
    end
    call('HINCRBY', G, char(priority_of(member)) .. id, 1)
    s.stale = s.stale + 1
    need('dead').trim(priority_of(member))
  end

  -- Removes a job that is in no list and has no lease; `head` is that of its record.
  local function discard(id, head, how)
    local size, headers = unpackb('>I4I2', head, 20)
    s.bytes, s.purged, work = s.bytes - size, s.purged + 1, work + (size + headers) / FREED
    keep_for_backups({ id })
    call('HDEL', B, id)
    call('HDEL', M, id)
    call('ZREM', E, member_of(head, id))
    has_ended(id, how)
  end

  return {
    get = get, put = put, join = join, leave = leave, deliver = deliver, exceeded_limit = exceeded_limit,
    is_renewable = is_renewable, forget_ends = forget_ends, flush = flush_ends,
    generation_of = generation_of,
    revive = revive, await = await, end_generation = end_generation, take_out = take_out, discard = discard
  }
end
