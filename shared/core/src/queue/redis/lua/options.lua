-- A push with OPTIONS, and the changes of a job that is named by its id.

parts.options = is_rare and function()
  local FENCES_MAX = 1000
  local REPLACE, AGAIN = 2, 3
  local OUTSIDE, JOINED, BEGUN = 1, 2, 3
  local extra_of = need('extra')

  local function read(head)
    local exists, delay, ttl, at, timeout, retention, group, fence, marks, cause, more =
      unpackb('>I1I6I6I6I4I6I1c0I2c0I4c0I2c0', head, JOB_BYTES + 2)
    local awaited, redrive_ttl, standing = NO_TOKEN, 0, 0
    if more <= #head then awaited, redrive_ttl, standing = unpackb('>c8I6I1', head, more) end
    local retry_for = more + 15 <= #head and unpackb('>I6', head, more + 15) or nil
    return {
      retry_for = retry_for,
      awaited = awaited ~= NO_TOKEN and awaited or nil, standing = standing > 0 and standing or nil,
      redrive_ttl = ttl > 0 and redrive_ttl > 0 and redrive_ttl or nil,
      exists = exists, delay = delay, ttl = ttl, at = at > 0 and at - 1 or nil,
      timeout = timeout > 0 and timeout or nil, retention = retention > 0 and retention - 1 or nil,
      group = group ~= '' and group or nil, fence = fence ~= '' and fence or nil,
      marks = marks ~= '' and marks or nil, cause = cause ~= '' and sub(cause, 2) or nil
    }
  end

  -- A job that is being cancelled is as good as gone, so it makes no duplicate of the next one.
  local function is_leaving(id)
    local extra = extra_of.get(id)
    return extra.cancelled and not extra.successor
  end

  -- A JOB without OPTIONS, with empty ones.
  local function with_options(head)
    local delay, ttl = unpackb('>I4', head, 17), unpackb('>I4', head, 40)
    return head .. pack('>I1I6I6I6I4I6I1I2I4I2', 0, delay, ttl, 0, 0, 0, 0, 0, 0, 0)
  end

  -- Takes note of a fencing token; or the letter of the refusal, and the larger token. Tokens are compared in halves:
  -- they may be too large for a number.
  local function pass(fence)
    local token8, name = sub(fence, 1, 8), sub(fence, 9)
    local largest = call('HGET', base .. 'f', name)
    if largest then
      local high, low = unpackb('>I4I4', largest)
      local own_high, own_low = unpackb('>I4I4', token8)
      if high > own_high or (high == own_high and low > own_low) then return 'e', largest end
    elseif call('HLEN', base .. 'f') >= FENCES_MAX then
      return 'n'
    end
    if largest ~= token8 then call('HSET', base .. 'f', name, token8) end
  end

  -- When a job is due; nil: now. An instant that has passed does not overtake jobs that the sweep has not come to.
  local function due_of(delay, at)
    if not at then return delay > 0 and now + delay or nil end
    local first = at <= now and first_of(Z, 0)
    if not first or (first > 0 and first <= now) then return at end
  end

  -- Puts a new job where it stands in its group. False: it waits there.
  local function take_stand(member, extra, options, due)
    local usual = (options.marks and limits.group > 0 and BEGUN) or ((options.marks or not due) and JOINED) or OUTSIDE
    local standing = options.standing or usual
    extra.begun = standing == BEGUN or nil
    if due and standing == OUTSIDE then return true end
    if not due then return extra_of.join(member, extra) end
    -- It waits for a retry: it keeps its time, whether or not it has a place.
    need('groups').enter(member, extra)
    return true
  end

  -- Puts a new job, which has its record, where it belongs.
  local function place(id, record, options)
    local member, due = member_of(record, id), due_of(options.delay, options.at)
    local extra = {
      group = options.group, timeout = options.timeout, retention = options.retention, at = due and options.at,
      ttl = options.redrive_ttl or (options.ttl > unpackb('>I4', record, 38) and options.ttl or nil),
      generation = options.generation, retry_until = options.retry_for and now + options.retry_for
    }
    if options.cause then
      add('unlive', member)
      add('dead', { id = id, cause = options.cause, marks = options.marks or '', record = record })
      has_ended(id, 'dead')
    else
      if options.marks then add('marks', id, options.marks) end
      local is_free = not extra.group or take_stand(member, extra, options, due)
      if is_free and due then add('delay', integer(due), member) end
      if is_free and not due then enqueue('tail', priority_of(member), id) end
    end
    if next(extra) then extra_of.put(id, extra) end
  end

  -- Removes a ready or delayed job.
  local function remove(id, how)
    local record = call('HGET', B, id)
    work = work + #record
    keep_for_backups({ id })
    extra_of.take_out(id, member_of(record, id))
    extra_of.discard(id, record, how)
    flush()
  end

  -- The letter for one job: see `push`. All that was collected is written before, and after.
  local function submit(id, head, rest)
    flush()
    extras, work = true, work + MOVED + #rest
    local options, push = read(head), need('push')
    if options.fence then
      local refusal, largest = pass(options.fence)
      if refusal then
        s.refused = s.refused + 1
        return refusal, largest
      end
    end
    local state = push.state_of(id) or (need('window').done_of({ id })[1] and 'o')
    local is_pending = state == 'r' or state == 'z'
    local is_after_cancel = state == 'l' and is_leaving(id)
    local frees_id = state == 'x' and not options.cause and options.exists < REPLACE and need('dead').is_past_window(id)
    if state and options.exists < REPLACE and not is_after_cancel and not frees_id then
      s.duplicates = s.duplicates + 1
      return state
    elseif state == 'l' or (is_pending and options.exists == AGAIN) then
      keep_for_backups({ id })
      local extra = extra_of.get(id)
      if is_after_cancel then extra_of.end_generation(id, extra) end
      local displaces = extra.successor
      extra.successor = true
      if options.exists == REPLACE and not is_after_cancel then extra.superseded = true end
      extra_of.put(id, extra)
      call('HSET', base .. 's', id, pack('>I4', #head) .. head .. rest)
      return displaces and 'p' or 'a'
    elseif is_pending then
      options.generation = extra_of.get(id).generation
      remove(id, 'replaced')
    elseif not options.cause and not push.find_room(call('HLEN', B), {}) then
      s.refused = s.refused + 1
      return 'f'
    elseif state == 'o' then
      need('window').forget_id(id)
    end
    if state == 'x' or limits.drop == 1 then need('dead').rename(id) end
    push.take_in(id, head, rest, options)
    flush()
    return is_pending and 'p' or 'c'
  end

  -- A leased job keeps its lease, and its place in its group: its consumer may still be at work.
  local function cancel(id, state)
    keep_for_backups({ id })
    local extra = extra_of.get(id)
    if extra.successor then call('HDEL', base .. 's', id) end
    -- The last push of the id is cancelled, whatever becomes of this job.
    if extra.successor then extra.superseded = true end
    extra.cancelled, extra.successor = true, nil
    extra_of.put(id, extra)
    if state ~= 'l' then remove(id, 'cancelled') end
    return true
  end

  -- False: it shall run now, but waits for its group. It goes to the tail, for its old entry may still be in the list.
  local function reschedule(id, delay, at)
    local extra, due = extra_of.get(id), due_of(delay, at)
    if extra.waiting and not due then return false end
    local record = call('HGET', B, id)
    local member = member_of(record, id)
    work = work + #record
    extra_of.take_out(id, member)
    if extra.waiting or due then extra_of.leave(extra) end
    extra.at = due and at
    if due then
      add('delay', integer(due), member)
    else
      woken = true
      if extra_of.join(member, extra) then enqueue('tail', priority_of(member), id) end
    end
    extra_of.put(id, extra)
    flush()
    return true
  end

  local STATES = { r = 1, z = 2, l = 3, x = 4 }

  -- `id, kind` and two arguments. Gives twice the number of the state that it had, and 1 more if it was changed.
  local function change(at)
    local id, kind, one, other = ARGV[at], ARGV[at + 1], ARGV[at + 2], ARGV[at + 3]
    local state, is_changed = need('push').state_of(id), false
    if not state then return 0, at + 4 end
    extras = true
    if kind == 'c' and state ~= 'x' then
      is_changed = cancel(id, state)
    elseif kind == 's' and (state == 'r' or state == 'z') then
      is_changed = reschedule(id, tonumber(one), tonumber(other))
    elseif kind == 'f' and state == 'l' then
      is_changed = need('settle').force_release(id, one, other)
    end
    return STATES[state] * 2 + (is_changed and 1 or 0), at + 4
  end

  -- `receipt` of a late ack: see `cancel_delivered` in `by_id.rs`. Gives 1 for done, 0 for stale.
  local function cancel_delivered(at)
    local id = sub(ARGV[at], 9)
    local marks = call('HGET', M, id)
    if not marks or sub(marks, 6, 13) == NO_TOKEN then return 0, at + 1 end
    if unpackb('>I8', marks, 6) > unpackb('>I8', ARGV[at]) or extra_of.get(id).successor then return 0, at + 1 end
    extras = true
    cancel(id, need('push').state_of(id))
    return 1, at + 1
  end

  -- `result`, and an ack of one receipt. Gives 1 for done, 0 for stale.
  local function complete(at)
    extras = true
    local letter, after = ack(at + 1, ARGV[at])
    return letter == 'd' and 1 or 0, after
  end

  -- `receipt, text`. Gives the same.
  local function progress(at)
    local token8, id = sub(ARGV[at], 1, 8), sub(ARGV[at], 9)
    local held = call('HGET', W, id)
    if not held or sub(held, 1, 8) ~= token8 or not extra_of.is_renewable(id, token8) then return 0, at + 2 end
    local extra = extra_of.get(id)
    extras, extra.progress = true, ARGV[at + 1]
    extra_of.put(id, extra)
    return 1, at + 2
  end

  return {
    read = read, place = place, submit = submit, is_leaving = is_leaving, with_options = with_options, J = change,
    B = cancel_delivered, C = complete, O = progress
  }
end
