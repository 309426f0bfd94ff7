-- Receipts: what ends a lease or prolongs it; and the sweep, which does what ends by itself.

-- Marks of the ids, false for those without.
local function marks_of(ids)
  if #ids == 0 or call('EXISTS', M) == 0 then return {} end
  return fetch('HMGET', M, ids)
end

local function is_suspect(marks)
  -- Expired leases in a row from which a job is suspected of killing its worker: see `retries.rs`.
  local SUSPECT_FROM = 3
  return marks and byte(marks, 5) >= SUSPECT_FROM * 4
end

-- Makes the oldest held suspect ready, because the lease of a suspect is ending.
local function resume_next_suspect()
  local member = call('ZPOPMIN', base .. 'S')[1]
  if not member then return end
  call('ZREM', Z, member)
  enqueue('head', priority_of(member), id_of(member))
  woken = true
end

-- ack: `count, receipts`. Gives a letter per receipt: done, stale. Once enough is freed nothing is done with those
-- that are left, which have no letter. `result`: that of the only receipt.
local function ack(at, result)
  local count = tonumber(ARGV[at])
  local ids, answers = {}, {}
  for place = 1, count do ids[place] = sub(ARGV[at + place], 9) end
  local held, marked = fetch('HMGET', W, ids), count > 0 and call('EXISTS', M) == 1
  local suspect_receipt = marked and call('HGET', C, 'Su')
  local gone, stale, stale_at = {}, {}, {}
  local receipts, acked, count_acked = {}, {}, 0
  local freed, bytes, handled = 0, 0, 0
  for place = 1, count do
    if freed >= WORK_MAX * FREED then break end
    handled = place
    local receipt, id, value = ARGV[at + place], ids[place], held[place]
    local token8 = sub(receipt, 1, 8)
    if value and not gone[id] and sub(value, 1, 8) == token8 then
      gone[id] = token8
      if receipt == suspect_receipt then resume_next_suspect() end
      local size, headers = unpackb('>I4I2', value, 28)
      bytes, count_acked, freed = bytes + size, count_acked + 1, freed + size + headers
      receipts[count_acked], acked[count_acked] = receipt, id
      remember_done(id, token8)
      if limits.dedup < RECEIPT_MS then remember_receipt(id, token8) end
      if extras then
        has_ended(id, 'done', token8, result)
        -- What follows is about as much work as a failed delivery.
        freed = freed + MOVED * FREED
      end
      answers[place] = 'd'
    else
      stale[#stale + 1], stale[#stale + 2], stale_at[#stale_at + 1] = id, token8 .. sub(id, 9), place
      has_ended(id, 'stale', token8)
    end
  end
  s.bytes, s.acked = s.bytes - bytes, s.acked + count_acked
  if count_acked > 0 then later.unlease, later.gone = receipts, acked end
  work = work + handled * HANDLED + freed / FREED
  -- A place in flight is free.
  woken = woken or (later.gone and limits.in_flight > 0)
  later.unhold = later.gone
  if marked then later.unmark = later.gone end
  flush()
  local done = #stale > 0 and need('window').done_of(stale) or {}
  for n, place in ipairs(stale_at) do
    local token8 = sub(ARGV[at + place], 1, 8)
    answers[place] = (done[n * 2 - 1] == token8 or done[n * 2] == token8) and 'd' or 's'
  end
  return concat(answers), at + 1 + count
end

parts.settle = (is_rare or (s.due > 0 and s.due <= now) or string.find(ARGV[3], 's', 1, true)) and function()
  local SWEEP_MAX = 1000
  local ERRORS_KEPT = 5
  local NACKED, REJECTED, RELEASED = 1, 2, 3
  -- The number that a record has for the default attempts: see `retries.rs`.
  local DEFAULT_LIMIT = 4294967060
  local DEFAULT_ATTEMPTS = 20
  local EXPIRED_LEASES_MAX = 5
  -- Bytes of records that go to the dead letters, or are read there, and are not counted as work yet.
  local moving = 0

  -- Counts the work of so many jobs whose leases end, and of what they have moved.
  local function count_work(jobs)
    work, moving = work + jobs * MOVED + moving, 0
  end

  -- Ids that wait for the head, by priority: where the next ones begin.
  local function heads()
    local from = {}
    for priority, ids in pairs(later.head) do from[priority] = #ids end
    return from
  end

  -- What was put at the head since then stands there as it came, not the other way round.
  local function in_order(from)
    for priority, ids in pairs(later.head) do
      local first, last = (from[priority] or 0) + 1, #ids
      while first < last do
        ids[first], ids[last] = ids[last], ids[first]
        first, last = first + 1, last - 1
      end
    end
  end

  local function read_marks(marks)
    if not marks then return 0, 0, NO_TOKEN, '\0', 0 end
    local attempts, how = unpackb('>I4I1', marks)
    return attempts, how % 4, sub(marks, 6, 13), sub(marks, 15 + byte(marks, 14)), floor(how / 4)
  end

  local function write_marks(attempts, how, token8, consumer, errors, expired_leases)
    work = work + #errors
    return pack('>I4I1', attempts, how + (expired_leases or 0) * 4) .. token8 .. char(#consumer) .. consumer .. errors
  end

  -- One more error, of which the last ones are kept.
  local function note(errors, text)
    local count = byte(errors, 1)
    local from = 2
    if count >= ERRORS_KEPT then
      from = 4 + unpackb('>I2', errors, 2)
      count = count - 1
    end
    return char(count + 1) .. sub(errors, from) .. pack('>I2', #text) .. text
  end

  -- The pause after the n-th failed delivery: as of `backoff_ms` in Rust, step by step.
  local function backoff(id, first, longest, attempt)
    local pause = min(first * 2 ^ min(max(attempt - 1, 0), 32), longest)
    local part = (unpackb('>I2', id, 15) + attempt * 7919) % 1000
    return pause - floor(pause / 4) + floor(floor(pause / 2) * part / 1000)
  end

  -- Removes a job whose lease ends, if it was cancelled.
  local function ends_cancelled(id, held)
    if not extras or not need('extra').get(id).cancelled then return false end
    need('extra').discard(id, sub(held, 9, 49), 'cancelled')
    woken = woken or limits.in_flight > 0
    return true
  end

  -- To the dead letters. Gives the answer and the marks.
  local function die(id, cause, marks)
    add('dead', { id = id, cause = cause, marks = marks })
    has_ended(id, 'dead')
    return 'x', marks
  end

  -- A job whose lease has ended is delivered again after a pause, unless a later push has replaced it. Gives the answer
  -- and the marks. `at`: where it goes without a pause: head, tail, or due (to the tail in this sweep, in push order).
  local function come_back(id, held, marks, pause, at)
    local head = sub(held, 9, 49)
    if extras and need('extra').get(id).superseded then
      need('extra').discard(id, head, 'cancelled')
      return 'd', false
    end
    local member, _, _, ends, priority = member_of(head, id), unpackb(HEAD, head)
    add('marks', id, marks)
    if ends > 0 then add('live', integer(ends), member) end
    -- Admitted jobs and successors go to the tail when the ends are written, so this one must take its turn there.
    local joins_tail_later = extras and pause == 0 and at ~= 'head' and at
    if pause > 0 or at == 'due' then
      if not joins_tail_later then add('delay', integer(now + pause), member) end
    else
      if not joins_tail_later then enqueue(at, priority, id) end
      woken = true
    end
    has_ended(id, 'returned', member, joins_tail_later)
    return 'd', marks
  end

  local function failed(attempts)
    return 'failed ' .. integer(attempts) .. (attempts == 1 and ' time' or ' times')
  end

  -- A failed delivery of the job that was leased as `held` says: another try, or the dead letters.
  -- `pause` nil: its backoff. `how` nil: the lease ran out. Gives the answer and the marks.
  local function fail(id, held, marks, text, pause, how)
    if is_suspect(marks) then resume_next_suspect() end
    if ends_cancelled(id, held) then return 'd', false end
    local _, _, ends, _, size, headers, most, first, longest = unpackb(HEAD, held, 9)
    local attempts, before, token8, errors, expired_leases = read_marks(marks)
    local is_default = most == DEFAULT_LIMIT
    if is_default then most = DEFAULT_ATTEMPTS end
    attempts, expired_leases = attempts + 1, (is_default and not how) and expired_leases + 1 or 0
    pause = pause or backoff(id, first, longest, attempts)
    local retry_until = is_default and extras and need('extra').get(id).retry_until
    if how or token8 == NO_TOKEN then before, token8 = how or 0, sub(held, 1, 8) end
    marks = write_marks(attempts, before, token8, sub(held, 50), note(errors, text), expired_leases)
    s.failed = s.failed + 1
    woken = woken or limits.in_flight > 0
    local cause
    if how == REJECTED then
      cause = 'rejected'
    elseif ends > 0 and ends <= now then
      cause = EXPIRED
    elseif most > 0 and attempts >= most then
      cause = failed(attempts)
    elseif expired_leases >= EXPIRED_LEASES_MAX then
      cause = 'its lease expired ' .. EXPIRED_LEASES_MAX .. ' times in a row'
    elseif retry_until and retry_until <= now + pause then
      cause = failed(attempts) .. ", and a retry would fall outside its schedule's interval"
    end
    if cause then
      moving = moving + size + headers
      return die(id, cause, marks)
    end
    return come_back(id, held, marks, pause, (attempts == 1 and 'head') or (how and 'tail') or 'due')
  end

  -- Not counted, and at the head again after the pause, unless its life is over. `text`: why it is taken from its
  -- consumer. Gives the answer and the marks.
  local function release(id, held, marks, text, pause, is_forced)
    if is_suspect(marks) then resume_next_suspect() end
    if ends_cancelled(id, held) then return 'd', false end
    local _, _, ends, _, size, headers = unpackb(HEAD, held, 9)
    local attempts, how, token8, errors, expired_leases = read_marks(marks)
    if text ~= '' then errors = note(errors, text) end
    if not is_forced then how, token8 = RELEASED, sub(held, 1, 8) end
    marks = write_marks(attempts, how, token8, sub(held, 50), errors, expired_leases)
    woken = woken or limits.in_flight > 0
    if ends > 0 and ends <= now then
      moving = moving + size + headers
      return die(id, EXPIRED, marks)
    end
    return come_back(id, held, marks, pause or 0, 'head')
  end

  -- Takes a leased job from its consumer; only if it has that token, unless that is empty.
  local function force_release(id, text, wanted)
    local held = call('HGET', W, id)
    if wanted ~= '' and wanted ~= sub(held, 1, 8) then return false end
    add('unlease', sub(held, 1, 8) .. id)
    add('unhold', id)
    release(id, held, call('HGET', M, id), text, 0, true)
    count_work(1)
    flush()
    return true
  end

  -- The answer for a receipt that holds no lease: as before if the same was done with it.
  local function repeated(id, token8, how, marks, dead)
    if not marks then
      local letter = call('HGET', D, id)
      if not letter then return 's' end
      moving = moving + #letter
      local _
      _, _, marks = open_dead(letter)
      if marks == '' then return 's' end
      dead = true
    end
    local _, before, of = read_marks(marks)
    if before ~= how or of ~= token8 then return 's' end
    return dead and 'x' or 'd'
  end

  local HOW = { n = NACKED, j = REJECTED, r = RELEASED }

  -- nack, reject, release, extend: commands of `kind, delay or lease, error, count, receipts` each.
  -- Gives a letter per receipt: done, x dead, stale. Once enough is done nothing is done with those that
  -- are left, which have no letter.
  local function settle(at)
    local commands = tonumber(ARGV[at])
    local ids, step = {}, at + 1
    for _ = 1, commands do
      local count = tonumber(ARGV[step + 3])
      for place = step + 4, step + 3 + count do ids[#ids + 1] = sub(ARGV[place], 9) end
      step = step + 4 + count
    end
    local after = step
    local held, marks, dead = {}, {}, {}
    for place, value in ipairs(fetch('HMGET', W, ids)) do held[ids[place]] = value end
    local answers = {}
    step = at + 1
    for _ = 1, commands do
      if work >= WORK_MAX then break end
      local kind, ms, text = ARGV[step], tonumber(ARGV[step + 1]), ARGV[step + 2]
      local count = tonumber(ARGV[step + 3])
      -- A command whose jobs return in two parts would mix up their order.
      if #answers > 0 and kind ~= 'e' and work + count * MOVED > WORK_MAX then break end
      local from, room, begun = heads(), WORK_MAX - work, #answers
      for place = step + 4, step + 3 + min(count, MOVED_JOBS) do
        if moving >= room then break end
        local receipt = ARGV[place]
        local id, token8 = sub(receipt, 9), sub(receipt, 1, 8)
        local value, answer = held[id], 's'
        local mine = value and sub(value, 1, 8) == token8
        if kind ~= 'e' and marks[id] == nil then marks[id] = call('HGET', M, id) end
        if mine and kind == 'e' then
          if not extras or need('extra').is_renewable(id, token8) then
            add('lease', integer(now + ms), receipt)
            answer = 'd'
          end
        elseif mine then
          held[id] = false
          add('unlease', receipt)
          add('unhold', id)
          if kind == 'r' then
            answer, marks[id] = release(id, value, marks[id], text, ms)
          else
            answer, marks[id] = fail(id, value, marks[id], text, kind == 'n' and ms or nil, HOW[kind])
          end
          dead[id] = answer == 'x'
        elseif kind ~= 'e' then
          answer = repeated(id, token8, HOW[kind], marks[id], dead[id])
          if answer == 's' and need('dead').was_renamed_after(id, token8, HOW[kind]) then answer = 'x' end
          has_ended(id, 'stale', token8)
        end
        answers[#answers + 1] = answer
      end
      in_order(from)
      if kind == 'e' then work = work + count * HANDLED else count_work(count) end
      if #answers - begun < count then break end
      step = step + 4 + count
    end
    flush()
    return concat(answers), after
  end

  -- The first of a set whose time has come: no more than are wanted, and than the call has time for at `each`.
  local function over(key, most, each)
    most = min(most, math.ceil((WORK_MAX - work) / each))
    if most <= 0 then return {} end
    if key == L then return call('ZRANGE', key, integer(now), '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, most) end
    return call('ZRANGE', key, '-inf', integer(now), 'BYSCORE', 'LIMIT', 0, most)
  end

  -- The error of a delivery whose lease is over.
  local function why_over(receipt, held)
    local limit = extras and need('extra').exceeded_limit(need('extra').get(sub(receipt, 9)), receipt,
      tonumber(call('ZSCORE', L, receipt)))
    if limit then return 'the time limit of ' .. integer(limit) .. ' ms was exceeded' end
    return 'the lease of ' .. sub(held, 50) .. ' ran out'
  end

  -- The latest first: each goes to the head, so they stand in their order however many calls it takes.
  local function end_leases(most)
    local count = 0
    for at, receipt in ipairs(over(L, most, MOVED)) do
      if work >= WORK_MAX then break end
      local id = sub(receipt, 9)
      local held = call('HGET', W, id)
      s.expired, count = s.expired + 1, at
      fail(id, held, call('HGET', M, id), why_over(receipt, held), 0, nil)
      add('unlease', receipt)
      add('unhold', id)
      count_work(1)
    end
    -- What follows from their ends goes to the tail, so the earliest first.
    local ended = later.ended
    later.ended = nil
    for at = ended and #ended or 0, 1, -1 do add('ended', ended[at]) end
    flush()
    return count
  end

  local function end_lives(most)
    local ended = over(E, most, MOVED)
    if #ended == 0 then return 0 end
    local ids, delayed, touched = {}, {}, {}
    for at, member in ipairs(ended) do ids[at] = id_of(member) end
    cut_to_fit(ids, B, WORK_MAX - work, MOVED)
    for at = #ended, #ids + 1, -1 do ended[at] = nil end
    local due, marks = fetch('ZMSCORE', Z, ended), marks_of(ids)
    for at, member in ipairs(ended) do
      if due[at] then
        delayed[#delayed + 1] = member
      else
        local priority = priority_of(member)
        call('HINCRBY', G, char(priority) .. ids[at], 1)
        s.stale = s.stale + 1
        touched[priority] = true
      end
      die(ids[at], EXPIRED, marks[at] or '')
    end
    later.unlive = ended
    many('ZREM', Z, delayed)
    many('ZREM', base .. 'S', delayed)
    flush()
    for priority in pairs(touched) do need('dead').trim(priority) end
    return #ended
  end

  local function end_delays(most)
    local ended = over(Z, most, extras and MOVED or HANDLED)
    if #ended == 0 then return end
    many('ZREM', Z, ended)
    many('ZREM', base .. 'S', ended)
    for _, member in ipairs(ended) do
      local id = id_of(member)
      local extra, is_ready = extras and need('extra').get(id), true
      if extra and next(extra) then
        is_ready = need('extra').join(member, extra)
        need('extra').put(id, extra)
      end
      if is_ready then enqueue('tail', priority_of(member), id) end
    end
    work = work + #ended * (extras and MOVED or HANDLED)
    in_order({})
    flush()
    woken = true
  end

  -- What ends by itself by now: leases, lives, delays, and the keeping of ends.
  local function sweep()
    local left = SWEEP_MAX
    left = left - end_leases(left)
    if extras then
      for _, receipt in ipairs(over(base .. 'L', left, MOVED)) do need('groups').free_place(receipt) end
      flush()
    end
    -- The end of one job may admit another, whose life is over too: so one by one.
    while left > 0 do
      local count = end_lives(extras and 1 or left)
      left = left - count
      if count == 0 or not extras then break end
    end
    if left > 0 then end_delays(left) end
    if extras then need('extra').forget_ends(over(base .. 'i', SWEEP_MAX, MOVED)) end
  end

  -- `request` of a pop: what it took and nobody received goes back to the head, in its old order. The last
  -- ones first, if they are too many for one command. Then `*` if that is so even after the pop was repeated.
  local function give_back(at)
    local name = base .. 'p' .. ARGV[at]
    local value = call('GET', name)
    if not value then return 0, at + 2 end
    if ARGV[at + 1] ~= '*' and byte(value, 9) ~= 0 then return 0, at + 2 end
    local left = max(#value - MOVED_JOBS * 24, 9)
    if left == 9 then call('UNLINK', name) else call('SET', name, sub(value, 1, left), 'KEEPTTL') end
    local receipts, ids = {}, {}
    for from = #value - 23, left + 1, -24 do
      receipts[#receipts + 1] = sub(value, from, from + 23)
      ids[#ids + 1] = sub(value, from + 8, from + 23)
    end
    local held, marks, count = fetch('HMGET', W, ids), marks_of(ids), 0
    for n, id in ipairs(ids) do
      if held[n] and sub(held[n], 1, 8) == sub(receipts[n], 1, 8) then
        add('unlease', receipts[n])
        add('unhold', id)
        release(id, held[n], marks[n], '')
        count = count + 1
      end
    end
    count_work(#ids)
    flush()
    return count, at + 2
  end

  return {
    run = settle, sweep = sweep, write_marks = write_marks, give_back = give_back, force_release = force_release
  }
end
