-- Push: in, a duplicate, or refused.

parts.push = function()
  -- Where a job is whose id is in `b`.
  local function state_of(id)
    if call('HEXISTS', W, id) == 1 then return 'l' end
    if call('EXISTS', Z) == 0 then return 'r' end
    local record = call('HGET', B, id)
    work = work + HANDLED + #record
    return call('ZSCORE', Z, member_of(record, id)) and 'z' or 'r'
  end

  -- Takes the first job off that list, which may be one of this run.
  local function take_first(priority)
    local list = base .. 'r' .. priority
    local id = bit.band(s.lists, bit.lshift(1, priority)) ~= 0 and call('LPOP', list)
    if id or not later.tail[priority] then return id end
    flush()
    work = work + MOVED
    return call('LPOP', list)
  end

  -- Sends the next job of the lowest priority to the dead letters; its id, or nil if none is ready, or too many
  -- entries without a job stand before it.
  local function drop_oldest()
    if s.lists >= UNTRIMMED then return end
    for priority = 0, 9 do
      local id = take_first(priority)
      if id then
        need('dead').trim(priority)
        local record, marks = call('HGET', B, id), call('HGET', M, id) or ''
        local _, _, ends = unpackb(HEAD, record)
        if ends > 0 then add('unlive', member_of(record, id)) end
        local cause = 'dropped: the queue was full at ' .. integer(limits.jobs) .. ' jobs'
        add('dead', { id = id, cause = cause, marks = marks, record = record })
        work = work + MOVED + #record + #marks
        return id
      end
    end
  end

  local function take_in(id, head, rest)
    local delay, priority, size, _, _, _, _, ttl = unpackb('>I4I1I4I2I4I4I4I4', head, 17)
    local ends = ttl > 0 and now + ttl or 0
    local no = s.no
    s.no, s.pushed, s.bytes = no + 1, s.pushed + 1, s.bytes + size
    local record = pack('>I6I6I6', no, now, ends) .. sub(head, 21) .. rest
    add('records', id, record)
    if ends > 0 then add('live', integer(ends), member_of(record, id)) end
    if delay > 0 then
      add('delay', integer(now + delay), member_of(record, id))
      return 'z'
    end
    enqueue('tail', priority, id)
    return 'r'
  end

  -- `count`, then for each job `id delay4 HEAD-from-priority` and `id text, headers, payload`. Gives a
  -- letter per job: created, where the duplicate is (r, z, l, x, o for done), full, no memory; and the limit. It ends
  -- early only if the jobs that are there make much work: those that are left have no letter.
  local function push(at)
    local count = tonumber(ARGV[at])
    local ids, answers, bytes = {}, {}, 0
    for n = 1, count do ids[n] = sub(ARGV[at + n * 2 - 1], 1, 16) end
    local live = call('HLEN', B)
    local any_live, any_dead = live > 0, call('EXISTS', D) == 1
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
      local id = ids[n]
      local answer = here[id] or (any_dead and call('HEXISTS', D, id) == 1 and 'x')
        or (any_live and call('HEXISTS', B, id) == 1 and state_of(id)) or (done[n] and 'o')
      if before ~= '' and sub(before, place, place) == 'c' then
        answer = 'c'
      elseif answer then
        -- Without memory the push may be refused for its other jobs, and come again and again.
        if not full then s.duplicates = s.duplicates + 1 end
      elseif full then
        answer = 'm'
      else
        local full = limits.jobs > 0 and live >= limits.jobs
        -- Two for one: a limit that was lowered is reached step by step. The first format drops one.
        for _ = 1, first_format and 1 or 2 do
          local dropped = limits.jobs > 0 and live >= limits.jobs and limits.drop == 1 and drop_oldest()
          if dropped then here[dropped], live, full = 'x', live - 1, false end
        end
        if full then
          s.refused = s.refused + 1
          answer = 'f'
        else
          here[id] = take_in(id, ARGV[at + n * 2 - 1], ARGV[at + n * 2])
          live, bytes = live + 1, bytes + #ARGV[at + n * 2]
          woken = true
          answer = 'c'
        end
      end
      answers[n] = answer
      -- Nothing can be dropped from lists that are not trimmed: the next call does that first.
      local stops = work >= WORK_MAX or s.lists >= UNTRIMMED
      if names[command] and (n + 1 == first or stops) then
        local letters = sub(before .. string.rep('-', skipped), 1, skipped)
          .. concat(answers, '', first - items[command], n) .. sub(before, place + 1)
        if letters ~= before and string.find(letters, 'c', 1, true) then
          answered[names[command]] = letters
          kept[#kept + 1], kept[#kept + 2] = names[command], letters
        end
      end
      if stops then break end
    end
    work = work + #answers * HANDLED + bytes
    flush()
    if #kept > 0 then need('once').keep(kept) end
    return { concat(answers), integer(limits.jobs) }, at + 1 + count * 2
  end

  return push
end
