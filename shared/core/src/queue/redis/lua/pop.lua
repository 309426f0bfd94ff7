-- Pop: deliveries on a lease, as limits allow, and the same again for the same request.

parts.pop = string.find(ARGV[3], 't', 1, true) and function()
  local BATCH_BYTES_MAX = 786432
  -- Bytes of marks after which a pop takes no further job: one that has failed often has kilobytes of errors.
  local MARKS_MAX = WORK_MAX / 2
  -- The limit of the headers of a job.
  local HEADERS_MAX = 8192
  -- The most that a byte of headers takes in a reply.
  local HEADER_WEIGHT = 3
  -- After this time an answer is kept only while one of its jobs is leased.
  local POP_MEMORY_MS = 60000
  local HEAD_FROM_LIFE = '>I6I1I4I2'
  local DEFAULT_LEASE = 30000
  local LEASE_MAX_MS = '86400000'
  -- Jobs that one pop gives where they are taken one by one.
  local GROUPED_MAX = 250

  -- Ready jobs taken off their lists for this run and not yet given: ids, records, marks. What is
  -- left at its end goes back.
  local pool
  -- A pop had to stop while it was setting jobs aside.
  local is_unfinished = false
  -- Whether a suspect is leased; nil until this run has come to one.
  local has_leased_suspect
  local is_late = now >= (tonumber(string.match(ARGV[3], '<(%d+)')) or NEVER)

  -- Ids of a list from which those are taken out that stand for no job.
  local function without_stale(priority, ids)
    if s.stale == 0 or #ids == 0 then return ids end
    local live, names, left = {}, {}, {}
    for n, id in ipairs(ids) do names[n] = char(priority) .. id end
    local counts = fetch('HMGET', G, names)
    for n, name in ipairs(names) do
      local count = left[name] or tonumber(counts[n] or 0)
      if count == 0 then
        live[#live + 1] = ids[n]
      else
        left[name], s.stale, met = count - 1, s.stale - 1, met + 1
        work = work + SEEN
      end
    end
    local gone = {}
    for name, count in pairs(left) do
      if count == 0 then gone[#gone + 1] = name else call('HSET', G, name, count) end
    end
    many('HDEL', G, gone)
    need('dead').trim(priority)
    return live
  end

  -- So many records that they are not much more than one answer holds.
  local function records_at_once()
    local each = (s.bytes + s.dead_bytes) / max(s.pushed - s.acked - s.purged, 1)
    return max(1, min(500, floor(BATCH_BYTES_MAX / max(each, 1))))
  end

  -- Whether a ready job may have to wait for its group. Every queue has a limit by default, so that alone must cost nothing.
  local function has_limited_groups()
    return limits.group > 0 and extras and call('EXISTS', base .. 'k') == 1
  end

  -- Takes up to so many jobs and bytes, one job at least.
  local function fill_pool(want, room)
    -- A job that is set aside may admit another, which comes before the rest.
    want = (want == 1 or has_limited_groups()) and 1 or min(want, records_at_once())
    local ids, lists = {}, {}
    for priority = 9, 0, -1 do
      local mask = bit.lshift(1, priority)
      -- A priority is tried again as long as entries without a job are among what it gave. None below it has its
      -- turn if there were too many of them.
      while want > #ids and met < STALE_MAX and bit.band(s.lists, mask) ~= 0 do
        local asked = want - #ids
        local found = call('LPOP', list_of(priority), asked) or {}
        if #found < asked then s.lists = s.lists - mask end
        for _, id in ipairs(without_stale(priority, found)) do
          local at = #ids + 1
          ids[at], lists[at] = id, priority
        end
      end
    end
    if met >= STALE_MAX then s.lists = bit.bor(s.lists, UNTRIMMED) end
    -- A few large ones among many small: what is not read goes back at once.
    -- One job fits; and all do while consumers keep up, so that the whole queue is small.
    local read = ids
    local do_all_fit = #ids <= 1 or (s.bytes + #ids * HEADERS_MAX <= room and call('EXISTS', M) == 0)
    if not do_all_fit then
      read = { unpack(ids) }
      cut_to_fit(read, B, room, 0)
      for at = #ids, #read + 1, -1 do enqueue('head', lists[at], ids[at]) end
    end
    flush_lists('LPUSH', 'head')
    local records = fetch('HMGET', B, read)
    work = work + #ids * HANDLED
    for at = 1, do_all_fit and #records or 0 do work = work + #records[at] end
    pool = { ids = read, records = records, marks = marks_of(read), next = 1 }
  end

  local function put_back()
    for at = #pool.ids, pool.next, -1 do
      enqueue('head', byte(pool.records[at], 19), pool.ids[at])
    end
    pool = { ids = {}, next = 1 }
  end

  -- Deliveries that limits allow now.
  local function allowed(most, leased)
    if limits.in_flight > 0 then most = min(most, max(limits.in_flight - leased, 0)) end
    if limits.rate > 0 then
      local room = max(limits.burst, 1) * limits.per
      s.level = min(s.level + max(now - s.filled, 0) * limits.rate, room)
      s.filled = now
      most = min(most, floor(s.level / limits.per))
    end
    return most
  end

  -- When asking again may give something that does not come by a push; -1: never.
  local function next_try()
    put_back()
    flush()
    if is_unfinished then return 0 end
    local wait = -1
    local due, ready = next_due()
    -- With a delivery left in the bucket another limit holds: the end of a lease is waited for.
    if limits.rate > 0 and ready > 0 and s.level < limits.per then
      wait = math.ceil((limits.per - s.level) / limits.rate)
    end
    if due > 0 and (wait < 0 or due - now < wait) then wait = max(due - now, 0) end
    return wait
  end

  -- What is left of an earlier answer: 'again', then token8, id, lease, record, marks of each. From
  -- then on it is not given back.
  local function again(name, value)
    put_back()
    flush()
    if byte(value, 9) == 0 then
      call('SET', name, sub(value, 1, 8) .. '\1' .. sub(value, 10), 'KEEPTTL')
    end
    local jobs = { 'again' }
    for at = 10, #value, 24 do
      local receipt = sub(value, at, at + 23)
      local ends = call('ZSCORE', L, receipt)
      if ends then
        local id = sub(receipt, 9)
        local n = #jobs
        jobs[n + 1], jobs[n + 2], jobs[n + 3] = sub(receipt, 1, 8), id, integer(max(ends - now, 0))
        jobs[n + 4], jobs[n + 5] = call('HGET', B, id), call('HGET', M, id)
        work = work + HANDLED + #jobs[n + 4] + #(jobs[n + 5] or '')
      end
    end
    return jobs
  end

  -- Whether a job of that answer is still leased by it.
  local function has_lease(value)
    local receipts = {}
    for at = 10, #value, 24 do receipts[#receipts + 1] = sub(value, at, at + 23) end
    work = work + #receipts * SEEN
    for _, ends in ipairs(fetch('ZMSCORE', L, receipts)) do
      if ends then return true end
    end
    return false
  end

  -- Redis keeps the answers of these pops for the whole of their long leases: they may not have arrived, and their
  -- callers may be cut off. For each, up to two earlier ones are removed that have no job left.
  local function keep_long(names)
    local key, next_look = base .. 'P', integer(now + POP_MEMORY_MS)
    local overdue = call('ZRANGE', key, '-inf', integer(now), 'BYSCORE', 'LIMIT', 0, #names * 2)
    local kept, gone, gone_keys = {}, {}, {}
    for _, name in ipairs(overdue) do
      local value = call('GET', base .. 'p' .. name)
      if value and (unpackb('>I8', value) > now or has_lease(value)) then
        names[#names + 1] = name
      else
        gone[#gone + 1], gone_keys[#gone_keys + 1] = name, base .. 'p' .. name
      end
    end
    for n, name in ipairs(names) do kept[n * 2 - 1], kept[n * 2] = next_look, name end
    if #gone > 0 then call('UNLINK', unpack(gone_keys)) end
    many('ZREM', key, gone)
    many('ZADD', key, kept)
    call('PEXPIRE', key, LEASE_MAX_MS)
  end

  -- Delays the job at that place of the pool if it is a suspect and another one is leased.
  local function delay_if_second_suspect(at, lease)
    if not is_suspect(pool.marks[at]) then return false end
    if has_leased_suspect == nil then
      local receipt = call('HGET', C, 'Su')
      has_leased_suspect = receipt and call('ZSCORE', L, receipt) and true
    end
    if not has_leased_suspect then return false end
    -- The same steps as `jitter` in Rust.
    local id, pause = pool.ids[at], min(lease, DEFAULT_LEASE)
    pause = pause - floor(pause / 4) + floor(floor(pause / 2) * (unpackb('>I2', id, 15) % 1000) / 1000)
    local member = member_of(pool.records[at], id)
    add('delay', integer(now + pause), member)
    call('ZADD', base .. 'S', 0, member)
    return true
  end

  -- The next job of the pool that may be delivered, if it fits into so many bytes or is the `first`: its place.
  -- `lease` is false for a pop that acknowledges at once.
  local function next_job(want, room, marks_room, first, lease)
    local refused = extras and {}
    while not is_unfinished do
      if pool.next > #pool.ids then
        fill_pool(want, room + marks_room)
        if #pool.ids == 0 then return end
      end
      local at = pool.next
      local life, _, size, headers = unpackb(HEAD_FROM_LIFE, pool.records[at], 13)
      -- The sweep has not come to it yet: the consumer is told to ask again at once.
      if life > 0 and life <= now then return end
      headers = headers * HEADER_WEIGHT
      if not first and size + headers > room then return end
      pool.next = at + 1
      local is_delayed = lease and delay_if_second_suspect(at, lease)
      if not is_delayed and (not extras or need('extra').deliver(pool.ids[at], pool.records[at], refused)) then
        return at, life, size, headers
      end
      flush_lists('RPUSH', 'tail')
      is_unfinished = work >= WORK_MAX
    end
  end

  -- The jobs of one pop leave the pool: on a lease, or done at once. Gives 'jobs', the first token,
  -- ids, records, marks and the lease, and what to remember of it.
  local function deliver(most, lease, at_once, consumer, wanted)
    local ids, records, marks, memory, bytes, given = {}, {}, {}, {}, 0, 0
    local ends = integer(now + lease)
    local token = max(s.token, now_us)
    local first, noted = token + 1, 0
    local at_most = most > GROUPED_MAX and has_limited_groups() and GROUPED_MAX or most
    while given < at_most and noted < MARKS_MAX do
      local at, life, size, headers = next_job(
        max(wanted, most) - given, BATCH_BYTES_MAX - bytes, MARKS_MAX - noted, given == 0, not at_once and lease)
      if not at then break end
      local id, record = pool.ids[at], pool.records[at]
      bytes, given, token = bytes + size + headers, given + 1, token + 1
      noted = noted + #(pool.marks[at] or '')
      local token8 = pack('>I8', token)
      if life > 0 then add('unlive', member_of(record, id)) end
      if at_once then
        s.bytes, s.acked = s.bytes - size, s.acked + 1
        add('gone', id)
        if pool.marks[at] then add('unmark', id) end
        remember_done(id, token8)
        has_ended(id, 'done', token8)
      else
        local receipt = token8 .. id
        memory[given] = receipt
        add('lease', ends, receipt)
        if is_suspect(pool.marks[at]) then
          call('HSET', C, 'Su', receipt)
          has_leased_suspect = true
        end
        add('hold', id, token8 .. sub(record, 1, HEAD_BYTES) .. consumer)
      end
      ids[given], records[given], marks[given] = id, record, pool.marks[at] or false
    end
    if later.ended then
      put_back()
      flush()
    end
    if given > 0 then
      s.token, s.delivered = token, s.delivered + given
      if limits.rate > 0 then s.level = max(s.level - given * limits.per, 0) end
    end
    return { 'jobs', integer(first), concat(ids), records, marks, lease }, memory, given
  end

  -- `count`, then for each pop its request in hexadecimal, max4 lease8 ack1, and consumer. Those for which
  -- the call has no time have no answer.
  local function pop(at)
    local count = tonumber(ARGV[at])
    local names, remembered, answers, wanted = {}, {}, {}, 0
    for n = 1, count do
      names[n] = base .. 'p' .. ARGV[at + n * 3 - 2]
      wanted = wanted + unpackb('>I4', ARGV[at + n * 3 - 1])
    end
    for n, value in ipairs(call('MGET', unpack(names))) do remembered[names[n]] = value end
    local leased = limits.in_flight > 0 and call('ZCARD', L) or 0
    pool, has_leased_suspect = { ids = {}, next = 1 }, nil
    local answered, once, kept, long = {}, {}, {}, {}
    if keys then once = need('once').names() end
    for n = 1, count do
      if n > 1 and work >= WORK_MAX then break end
      work = work + MOVED / 2
      local most, lease, at_once = unpackb('>I4I8I1', ARGV[at + n * 3 - 1])
      if lease == 0 then lease = settings and settings.lease or DEFAULT_LEASE end
      local before = remembered[names[n]]
      local known = once[n] and (answered[once[n]] or need('once').known({ once[n] })[once[n]])
      if known then
        answers[n], work = cmsgpack.unpack(known), work + #known * 2
      elseif before and (unpackb('>I8', before) > now or has_lease(before)) then
        answers[n] = again(names[n], before)
      elseif paused then
        answers[n] = { 'paused', paused }
      elseif is_late then
        answers[n] = { 'none', 0 }
      else
        local is_readmitting = extras and call('HEXISTS', C, 'w') == 1
        if is_readmitting then
          put_back()
          flush()
          is_readmitting = need('groups').readmit()
        end
        local limit = allowed(most, leased)
        local limited = limits.in_flight > 0 or limits.rate > 0
        local answer, memory, given =
          deliver(limit, lease, at_once == 1, ARGV[at + n * 3], limited and 0 or wanted)
        if given == 0 then answer = { 'none', is_readmitting and 0 or next_try() } end
        if #memory > 0 then
          leased = leased + given
          local keep = min(lease, POP_MEMORY_MS)
          local value = pack('>I8', now + keep) .. '\0' .. concat(memory)
          if lease > keep then long[#long + 1], keep = ARGV[at + n * 3 - 2], lease end
          call('SET', names[n], value, 'PX', integer(keep + SPARE_MS))
          remembered[names[n]] = value
        elseif given > 0 and once[n] then
          answered[once[n]] = cmsgpack.pack(answer)
          kept[#kept + 1], kept[#kept + 2] = once[n], answered[once[n]]
        end
        answers[n] = answer
      end
      wanted = wanted - most
    end
    put_back()
    flush()
    if #kept > 0 then need('once').keep(kept) end
    if #long > 0 then keep_long(long) end
    return answers, at + 1 + count * 3
  end

  return { run = pop }
end
