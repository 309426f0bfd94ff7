-- Push: in, a duplicate, or refused.

parts.push = (brings or is_rare) and function()
  local ACCEPTED = '[cpa]'

  -- Where a job is whose id is in `b`.
  local function place_of(id)
    if call('HEXISTS', W, id) == 1 then return 'l' end
    if call('EXISTS', Z) == 0 then return 'r' end
    local record = call('HGET', B, id)
    work = work + HANDLED + #record
    return call('ZSCORE', Z, member_of(record, id)) and 'z' or 'r'
  end

  -- Where a job is, as far as that is written; false: nowhere.
  local function state_of(id)
    return (call('HEXISTS', D, id) == 1 and 'x') or (call('HEXISTS', B, id) == 1 and place_of(id))
  end

  -- Takes the first job off that list, which may be one of this run.
  local function take_first(priority)
    local list = list_of(priority)
    local id = bit.band(s.lists, bit.lshift(1, priority)) ~= 0 and call('LPOP', list)
    if id or not later.tail[priority] then return id end
    flush()
    work = work + MOVED
    return call('LPOP', list)
  end

  -- Takes out the next job of the lowest priority, or an older one that waits for its group: its id and its record.
  local function take_oldest()
    local waiting = extras and need('groups').first_droppable()
    for priority = 0, waiting and priority_of(waiting) or 9 do
      local id = take_first(priority)
      local record = id and call('HGET', B, id)
      if id and waiting and priority == priority_of(waiting) and unpackb('>I6', waiting) < unpackb('>I6', record) then
        call('LPUSH', list_of(priority), id)
        work = work + #record
      elseif id then
        need('dead').trim(priority)
        return id, record
      end
    end
    if not waiting then return end
    call('ZREM', Z, waiting)
    return id_of(waiting), call('HGET', B, id_of(waiting))
  end

  -- Sends that job to the dead letters; its id, or nil if there is none, or too many entries without a job stand
  -- before it.
  local function drop_oldest()
    if s.lists >= UNTRIMMED then return end
    local id, record = take_oldest()
    if not id then return end
    local marks, _, _, ends = call('HGET', M, id) or '', unpackb(HEAD, record)
    if ends > 0 then add('unlive', member_of(record, id)) end
    local cause = 'dropped: the queue was full at ' .. integer(limits.jobs) .. ' jobs'
    add('dead', { id = id, cause = cause, marks = marks, record = record })
    has_ended(id, 'dead')
    work = work + MOVED + #record + #marks
    return id
  end

  -- Whether the queue, which has so many jobs, can take another after it has dropped some if it may; and how many it
  -- has then. `here` gets the ids of those that are not yet written to the dead letters.
  local function find_room(live, here)
    if limits.jobs == 0 or live < limits.jobs then return true, live end
    local has_room = false
    -- Two for one: a limit that was lowered is reached step by step.
    for _ = 1, 2 do
      local dropped = live >= limits.jobs and limits.drop == 1 and drop_oldest()
      if dropped then here[dropped], live, has_room = 'x', live - 1, true end
      if dropped and extras then
        flush()
        here[dropped], live = state_of(dropped), call('HLEN', B)
      end
    end
    return has_room, live
  end

  -- The part of HEAD that is the caller's, with the defaults of the queue where the job leaves it to them.
  local function filled(head)
    local defaults = settings and byte(head, JOB_BYTES + 1)
    if not defaults then return sub(head, 21, JOB_BYTES) end
    return sub(head, 21, 27) .. (defaults % 2 == 1 and settings.attempts or sub(head, 28, 31))
      .. (defaults >= 2 and settings.backoff or sub(head, 32, 39)) .. sub(head, 40, JOB_BYTES)
  end

  local function take_in(id, head, rest, options)
    local delay, priority, size, _, ttl = unpackb('>I4I1I4c14I4', head, 17)
    if options then ttl = options.ttl end
    local ends = ttl > 0 and now + ttl or 0
    local no = s.no
    s.no, s.pushed, s.bytes, woken = no + 1, s.pushed + 1, s.bytes + size, true
    local record = pack('>I6I6I6', no, now, ends) .. filled(head) .. rest
    add('records', id, record)
    if extras then add('fresh', id) end
    if ends > 0 then add('live', integer(ends), member_of(record, id)) end
    if options then return need('options').place(id, record, options) end
    if delay > 0 then
      add('delay', integer(now + delay), member_of(record, id))
      return 'z'
    end
    enqueue('tail', priority, id)
    return 'r'
  end

  -- The generation for which the caller of a job with this answer waits. `name`: of the request, if it has one.
  local function generation_for(id, wanted, answer, name, is_repeated)
    if is_repeated then return need('once').known({ name .. '+' })[name .. '+'] or NO_TOKEN end
    if string.find(answer, '[fmen]') then return NO_TOKEN end
    local generation = need('extra').await(id, wanted)
    if name and string.find(answer, ACCEPTED) then need('once').keep({ name .. '+', generation }) end
    return generation
  end

  -- `count`, then for each job its JOB and `id text, headers, payload`. Gives a letter per job: created, p replaced,
  -- a follows, where the duplicate is (r, z, l, x, o for done), full, no memory, e for a stale fence, n for too many
  -- of them; the limit; and the larger token for each `e`, and the generation of each job that is waited for. It ends
  -- early only if the jobs make much work: those that are left have no letter.
  local function push(at)
    local count = tonumber(ARGV[at])
    local ids, answers, larger, bytes = {}, {}, {}, 0
    for n = 1, count do ids[n] = sub(ARGV[at + n * 2 - 1], 1, 16) end
    local live = count_live()
    local any_live, any_dead = live > 0, s.died > 0 and call('EXISTS', D) == 1
    local done = #slices > 0 and need('window').done_of(ids) or {}
    -- What became, in this run, of ids that it created or dropped.
    local here = {}
    local answered, names, items = {}, {}, {}
    if keys then
      names, items = need('once').names()
      answered = need('once').known(names)
    end
    local command, first, kept, skipped = 0, 1, {}, resumed or 0
    resumed = nil
    for n = 1, count do
      -- The first job of the next command; one without jobs has nothing to remember.
      while items[command + 1] and first == n do
        command = command + 1
        first = n + items[command]
        if command > 1 then skipped = 0 end
      end
      -- What was created when the same was asked before.
      local before = answered[names[command]] or ''
      local place = skipped + n - first + (items[command] or 0) + 1
      local id, head, rest = ids[n], ARGV[at + n * 2 - 1], ARGV[at + n * 2]
      -- Only a job of format 3 can be told that it follows.
      if extras and #head == JOB_BYTES + 1 and need('options').is_leaving(id) then
        head = need('options').with_options(head)
      end
      local has_options = #head > JOB_BYTES + 1
      local answer = not has_options and (here[id] or (any_dead and call('HEXISTS', D, id) == 1 and 'x')
        or (any_live and call('HEXISTS', B, id) == 1 and place_of(id)) or (done[n] and 'o'))
      local is_repeated = before ~= '' and string.find(sub(before, place, place), ACCEPTED)
      local frees_id = answer == 'x' and not is_repeated and need('dead').is_past_window(id)
      if frees_id then answer = nil end
      if is_repeated then
        answer = sub(before, place, place)
      elseif answer then
        -- Without memory the push may be refused for its other jobs, and come again and again.
        if not full then s.duplicates = s.duplicates + 1 end
      elseif full then
        answer = 'm'
      elseif has_options then
        local token8
        answer, token8 = need('options').submit(id, head, rest)
        larger[#larger + 1] = token8
        here, live, any_live, any_dead = {}, call('HLEN', B), true, true
      else
        local died, has_room = s.died
        has_room, live = find_room(live, here)
        -- A dropped job with a successor was renamed, possibly to this id or to a later one of this run.
        local may_have_renamed = extras and s.died > died
        any_dead = any_dead or may_have_renamed
        if has_room then
          if frees_id or may_have_renamed then
            flush()
            need('dead').rename(id)
          end
          here[id] = take_in(id, head, rest)
          live, bytes, answer = live + 1, bytes + #rest, 'c'
        else
          s.refused, answer = s.refused + 1, 'f'
        end
      end
      answers[n] = answer
      local wanted = has_options and need('options').read(head).awaited
      if wanted then larger[#larger + 1] = generation_for(id, wanted, answer, names[command], is_repeated) end
      -- Nothing can be dropped from lists that are not trimmed: the next call does that first.
      local stops = work >= WORK_MAX or s.lists >= UNTRIMMED
      if names[command] and (n + 1 == first or stops) then
        local letters = sub(before .. string.rep('-', skipped), 1, skipped)
          .. concat(answers, '', first - items[command], n) .. sub(before, place + 1)
        if letters ~= before and string.find(letters, ACCEPTED) then
          answered[names[command]] = letters
          kept[#kept + 1], kept[#kept + 2] = names[command], letters
        end
      end
      if stops then break end
    end
    work = work + #answers * HANDLED + bytes
    flush()
    if #kept > 0 then need('once').keep(kept) end
    return { concat(answers), integer(limits.jobs), larger }, at + 1 + count * 2
  end

  return { run = push, state_of = state_of, find_room = find_room, take_in = take_in }
end
