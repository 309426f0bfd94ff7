-- The way through a call.

local NAMES_MAX = 256

-- Something has happened in the queue, or is set: else there is no such queue.
local function is_used()
  return paused or (packed_limits and packed_limits ~= '') or s.pushed > 0 or s.duplicates > 0
    or s.refused > 0 or packed_settings or alarm
end

local function save()
  if not is_used() then
    if existed then
      call('UNLINK', C)
      call('ZREM', NAMES, ARGV[2])
    end
    return
  end
  if not existed then call('ZADD', NAMES, 0, ARGV[2]) end
  -- Too short for counters: see `fence.rs`.
  if not packed then call('HSET', C, 's', 'moved in format 3') end
  local after = save_state(true)
  if extras and not had_extras then call('HSET', C, 'x', 1) end
  if slices_changed then
    local all = {}
    for n, set in ipairs(slices) do
      all[n] = pack('>I8I8I8I8', set.width, set.first, set.last, set.ends)
    end
    call('HSET', C, COUNTERS, after, 'd', concat(all))
  elseif after ~= packed then
    call('HSET', C, COUNTERS, after)
  end
end

local PART = { P = 'push', Q = 'push', T = 'pop', S = 'settle' }

-- One run: its answer, and where the next one begins.
local function run(letter, at)
  if letter == 'K' then
    extension, keys, passed = tonumber(ARGV[at]), ARGV[at + 1], tonumber(ARGV[at + 2])
    return run(ARGV[at + 3], at + 4)
  end
  if letter == 'A' then return ack(at) end
  if letter == 'I' then
    -- The jobs of a backup may exceed `maxmemory`.
    full = false
    return need('push').run(at)
  end
  if letter == 'G' then return need('settle').give_back(at) end
  if PART[letter] == 'push' or letter == 'Y' then full = is_refused(letter, at) end
  local part = PART[letter]
  if not part then return need('single').run(letter, at) end
  return need(part).run(at)
end

-- The queue as it is when the call is over.
local function close(answers)
  local ready = 0
  if is_used() then
    s.due, ready = next_due()
    if extras then s.due = first_of(base .. 'i', s.due) end
  end
  save()
  update_reservation()
  local wait = s.due > 0 and max(s.due - now, 0) or -1
  -- After a delete the counters began anew.
  local happened = {
    max(s.acked - before.acked, 0), max(s.expired - before.expired, 0), max(s.died - before.died, 0),
    outlived
  }
  return { now, woken and 1 or 0, ready, wait, answers, happened, alarm and tonumber(alarm) < NEVER and tonumber(alarm) or -1 }
end

-- ARGV[3] may end with ! and the time at which a request of this call expires. Another copy of it may have been
-- executed and forgotten by then, so the call does nothing, and only reports the time.
if now >= (tonumber(string.match(ARGV[3], '!(%d+)')) or NEVER) then return now end
-- A call that goes on is for its commands: else they would wait for the end of a long sweep.
if s.due > 0 and s.due <= now and not resumed then need('settle').sweep() end
if full or #ARGV == 3 then need('once').forget() end
if not existed and #ARGV > 3 and call('ZCARD', NAMES) >= NAMES_MAX and not need('set').forget_spare_queue() then
  return { now, 0, 0, -1, 'full', { 0, 0, 0, 0 }, -1 }
end
-- All that commands see is in order, or they are not carried out yet.
if s.lists >= UNTRIMMED and (work >= WORK_MAX or not need('dead').trim_all()) then return close({}) end
local answers, at = {}, 4
-- A run may be as much work as a call, so it does not follow on much.
while at <= #ARGV and work < WORK_MAX / 2 and s.lists < UNTRIMMED do
  answers[#answers + 1], at = run(ARGV[at], at + 1)
end
return close(answers)
