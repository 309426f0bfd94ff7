-- Places in groups, by the rule of `groups.rs`. These calls go to Redis at once, one job at a time, but for the lists.
--
-- Of the jobs that `k` counts, those that are not in `H` come before all others: they are leased, or were admitted before
-- format 4 and no pop has come to them since.

parts.groups = is_rare and function()
  local U, K, WAITING, ADMITTED, DROPPABLE = base .. 'u', base .. 'k', base .. 'h', base .. 'H', base .. 'Z'
  local PURGED, PURGED_ENDS = base .. 'W', base .. 'L'
  local ADMITTED_MAX = 100
  local READMITTED_MAX = 20
  local BEGUN = 10

  local function prefix_of(group)
    return char(#group) .. group
  end

  local function ticket_of(member, extra)
    local rank = 9 - priority_of(member) + (extra.begun and BEGUN or 0)
    return prefix_of(extra.group) .. char(rank) .. member
  end

  -- Orders the jobs of a group that are not leased: by the first number, then by the second.
  local function turn(ticket)
    local rank, no = unpackb('>I1I6', ticket, #ticket - 23)
    return (rank < BEGUN and BEGUN or 0) + (limits.group == 1 and 0 or rank % BEGUN), no
  end

  local function is_before(ticket, other)
    local kind, no = turn(ticket)
    local other_kind, other_no = turn(other)
    return kind < other_kind or (kind == other_kind and no < other_no)
  end

  -- The first job of each rank.
  local function firsts(key, group)
    local all, prefix = {}, prefix_of(group)
    local from = prefix
    while true do
      local first = call('ZRANGEBYLEX', key, '[' .. from, '(' .. prefix .. '\255', 'LIMIT', 0, 1)[1]
      if not first then return all end
      all[#all + 1], from = first, prefix .. char(byte(first, -24) + 1)
    end
  end

  -- How many jobs of a set come before one.
  local function ahead(key, group, ticket)
    local count, kind = 0, turn(ticket)
    for _, first in ipairs(firsts(key, group)) do
      if is_before(first, ticket) then
        local last = turn(first) < kind and string.rep('\255', 6) or sub(ticket, -23, -18)
        count = count + call('ZLEXCOUNT', key, '[' .. first, '(' .. sub(first, 1, -24) .. last)
      end
    end
    return count
  end

  local function admitted(group)
    return tonumber(call('HGET', K, group) or 0)
  end

  -- Whether a job that is not leased has a place.
  local function has_place(group, ticket)
    if limits.group == 0 then return true end
    local taken, prefix = admitted(group), prefix_of(group)
    if taken > 0 then
      local others = call('ZLEXCOUNT', ADMITTED, '[' .. prefix, '(' .. prefix .. '\255')
      taken = taken - others
      if others > 0 and taken < limits.group then taken = taken + ahead(ADMITTED, group, ticket) end
    end
    return taken < limits.group and taken + ahead(WAITING, group, ticket) < limits.group
  end

  -- The waiting job that is admitted next.
  local function next_of(group)
    local best
    for _, first in ipairs(firsts(WAITING, group)) do
      if not best or is_before(first, best) then best = first end
    end
    return best
  end

  -- The same, if it has a place.
  local function next_with_place(group)
    local ticket = next_of(group)
    return ticket and has_place(group, ticket) and ticket
  end

  local function set_aside(member, extra)
    extra.waiting = ticket_of(member, extra)
    call('ZADD', WAITING, 0, extra.waiting)
    call('ZADD', Z, integer(NEVER), member)
    call('ZADD', DROPPABLE, priority_of(member), member)
  end

  -- An admitted job is not leased.
  local function line_up(member, extra)
    extra.ticket = ticket_of(member, extra)
    call('ZADD', ADMITTED, 0, extra.ticket)
  end

  local function step_out(extra)
    if extra.ticket then call('ZREM', ADMITTED, extra.ticket) end
    extra.ticket = nil
  end

  local function enter(member, extra)
    extra.admitted = true
    call('HINCRBY', K, extra.group, 1)
    line_up(member, extra)
  end

  local function count_one_less(group)
    if call('HINCRBY', K, group, -1) <= 0 then call('HDEL', K, group) end
  end

  -- The job is neither admitted nor waits. True: it was admitted.
  local function leave(extra)
    local was_admitted = extra.admitted
    if extra.waiting then
      call('ZREM', WAITING, extra.waiting)
      call('ZREM', DROPPABLE, sub(extra.waiting, -23))
    end
    if was_admitted then count_one_less(extra.group) end
    step_out(extra)
    extra.waiting, extra.admitted = nil, nil
    return was_admitted
  end

  -- A job that is due joins its group, if it has one. False: it waits there. The caller stores `extra`.
  local function join(member, extra)
    if not extra.group or extra.admitted then return true end
    work = work + HANDLED * 2
    local ticket, first = ticket_of(member, extra), next_of(extra.group)
    -- After a new limit, jobs that have a place may still wait.
    if (first and is_before(first, ticket)) or not has_place(extra.group, ticket) then
      set_aside(member, extra)
      return false
    end
    enter(member, extra)
    return true
  end

  -- Makes the waiting jobs of a group ready that have a place. True: there were some.
  local function admit(group)
    for count = 1, ADMITTED_MAX do
      local ticket = next_with_place(group)
      if not ticket then return count > 1 end
      local member = sub(ticket, -23)
      local id, extra_of = id_of(member), need('extra')
      local extra = extra_of.get(id)
      leave(extra)
      enter(member, extra)
      extra_of.put(id, extra)
      call('ZREM', Z, member)
      enqueue('tail', priority_of(member), id)
      woken, work = true, work + MOVED
      -- More have a place only after the limit was raised: each of those that are admitted admits others.
      if work >= WORK_MAX * 2 then break end
    end
    return true
  end

  -- Goes on to admit the jobs to which a new limit gives a place, from there or from where the last call has stopped.
  -- True: some may be left.
  local function readmit(from)
    from = from or call('HGET', C, 'w')
    for _ = 1, READMITTED_MAX do
      local entry = call('ZRANGEBYLEX', WAITING, from, '+', 'LIMIT', 0, 1)[1]
      if not entry then
        from = nil
        break
      end
      local group = sub(entry, 2, 1 + byte(entry))
      admit(group)
      if not next_with_place(group) then from = '(' .. prefix_of(group) .. '\255' end
      if work >= WORK_MAX / 2 then break end
    end
    if from then call('HSET', C, 'w', from) else call('HDEL', C, 'w') end
    flush_lists('RPUSH', 'tail')
    return from ~= nil
  end

  -- Whether a ready job may be delivered. `refused` has a job of some groups that has no place, and so none behind it.
  local function may_run(member, extra, refused)
    local group, ticket = extra.group, ticket_of(member, extra)
    if not extra.ticket then
      line_up(member, extra)
    elseif refused[group] and is_before(refused[group], ticket) then
      return false
    end
    if has_place(group, ticket) then return true end
    refused[group] = ticket
    return false
  end

  -- Before a job is delivered. False: it has no place, and was set aside instead. `extra` is stored if it has changed.
  local function deliver(id, member, extra, refused)
    -- Then it was counted before all others, so its place may be free now.
    local was_ahead, known = not extra.ticket, refused[extra.group]
    if limits.group > 0 and not may_run(member, extra, refused) then
      leave(extra)
      set_aside(member, extra)
      need('extra').put(id, extra)
      -- An earlier format may have left a job waiting that has a place by this rule.
      local has_admitted = (was_ahead or refused[extra.group] ~= known) and admit(extra.group)
      if was_ahead or has_admitted then refused[extra.group] = nil end
      work = work + MOVED
      return false
    end
    step_out(extra)
    extra.begun = limits.group > 0 or nil
    return true
  end

  -- The oldest waiting job of the lowest priority. Of those from before format 4, only the oldest one is looked at.
  local function first_droppable()
    local first = call('ZRANGE', DROPPABLE, 0, 0)[1]
    local oldest = call('ZRANGE', Z, integer(NEVER), '+inf', 'BYSCORE', 'LIMIT', 0, 1)[1]
    return first and priority_of(first) < priority_of(oldest) and first or oldest
  end

  -- Removes the groups with the jobs. Under a limit, leases keep their places: their consumers may still be at work.
  local function purge()
    local leases = limits.group > 0 and call('ZRANGE', L, 0, -1, 'WITHSCORES') or {}
    local ids, groups, ends = {}, {}, {}
    for at = 1, #leases, 2 do ids[#ids + 1] = sub(leases[at], 9) end
    for n, value in ipairs(fetch('HMGET', U, ids)) do
      local group, at = value and cmsgpack.unpack(value).group, #groups
      if group then
        groups[at + 1], groups[at + 2] = leases[n * 2 - 1], group
        ends[at + 1], ends[at + 2] = leases[n * 2], leases[n * 2 - 1]
      end
    end
    many('HSET', PURGED, groups)
    many('ZADD', PURGED_ENDS, ends)
    call('UNLINK', K, WAITING, ADMITTED, DROPPABLE)
    for _, group in ipairs(call('HVALS', PURGED)) do call('HINCRBY', K, group, 1) end
  end

  -- A stale receipt is settled, or its lease is over: if its job was purged, its place is free.
  local function free_place(receipt)
    local group = call('HGET', PURGED, receipt)
    if not group then return end
    call('HDEL', PURGED, receipt)
    call('ZREM', PURGED_ENDS, receipt)
    count_one_less(group)
    admit(group)
    work = work + MOVED
  end

  return {
    join = join, enter = enter, leave = leave, line_up = line_up, admit = admit, readmit = readmit, deliver = deliver,
    first_droppable = first_droppable, purge = purge, free_place = free_place
  }
end
