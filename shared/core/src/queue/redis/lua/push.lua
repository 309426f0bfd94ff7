-- Push: in, a duplicate, or refused.

parts.push = function()
  -- Where a job is whose id is in `b`.
  local function state_of(id, record)
    if call('HEXISTS', W, id) == 1 then return 'l' end
    if call('ZSCORE', Z, member_of(record, id)) then return 'z' end
    return 'r'
  end

  -- Sends the next job of the lowest priority to the dead letters; its id, or nil if none is ready, or too many
  -- entries without a job stand before it.
  local function drop_oldest()
    if s.lists >= UNTRIMMED then return end
    flush()
    for priority = 0, 9 do
      local id = call('LPOP', base .. 'r' .. priority)
      if id then
        need('dead').trim(priority)
        local record = call('HGET', B, id)
        local _, _, ends = unpackb(HEAD, record)
        if ends > 0 then call('ZREM', E, member_of(record, id)) end
        local marks = call('HGET', M, id) or ''
        local cause = 'dropped: the queue was full at ' .. integer(limits.jobs) .. ' jobs'
        need('dead').bury({ { id = id, cause = cause, marks = marks } })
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
  -- letter per job: created, where the duplicate is (r, z, l, x, o for done), full; and the limit.
  local function push(at)
    local count = tonumber(ARGV[at])
    if full then
      keys = nil
      return 'memory', at + 1 + count * 2
    end
    local ids, answers = {}, {}
    for n = 1, count do ids[n] = sub(ARGV[at + n * 2 - 1], 1, 16) end
    local live = call('HLEN', B)
    local known = live > 0 and fetch('HMGET', B, ids, RECORDS) or {}
    local dead = call('EXISTS', D) == 1 and fetch('HMGET', D, ids, RECORDS) or {}
    local done = #slices > 0 and need('window').done_of(ids) or {}
    -- What became, in this run, of ids that it created or dropped.
    local here = {}
    local answered, names, items = {}, {}, {}
    if keys then answered, names, items = need('once').known() end
    local command, first, kept = 0, 1, {}
    for n = 1, count do
      -- The first job of the next command; one without jobs has nothing to remember.
      while items[command + 1] and first == n do
        command = command + 1
        first = n + items[command]
      end
      -- What was created when the same was asked before.
      local before = answered[names[command]]
      local place = n - first + (items[command] or 0) + 1
      local id = ids[n]
      local answer = here[id] or (dead[n] and 'x') or (known[n] and state_of(id, known[n]))
        or (done[n] and 'o')
      if before and sub(before, place, place) == 'c' then
        answer = 'c'
      elseif answer then
        s.duplicates = s.duplicates + 1
      else
        local full = limits.jobs > 0 and live >= limits.jobs
        -- Two for one: a limit that was lowered is reached step by step. The first format drops one.
        for _ = 1, sub(ARGV[3], -1) == '1' and 1 or 2 do
          local dropped = limits.jobs > 0 and live >= limits.jobs and limits.drop == 1 and drop_oldest()
          if dropped then here[dropped], live, full = 'x', live - 1, false end
        end
        if full then
          s.refused = s.refused + 1
          answer = 'f'
        else
          here[id] = take_in(id, ARGV[at + n * 2 - 1], ARGV[at + n * 2])
          live = live + 1
          woken = true
          answer = 'c'
        end
      end
      answers[n] = answer
      if names[command] and n + 1 == first then
        local letters = concat(answers, '', first - items[command], n)
        if letters ~= before and string.find(letters, 'c', 1, true) then
          answered[names[command]] = letters
          kept[#kept + 1], kept[#kept + 2] = names[command], letters
        end
      end
    end
    flush()
    if #kept > 0 then need('once').keep(kept) end
    return { concat(answers), integer(limits.jobs) }, at + 1 + count * 2
  end

  return push
end
