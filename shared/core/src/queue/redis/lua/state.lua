-- Commands: the queue's state, read once and written once, and the writes of a run of commands,
-- collected so that each is one call of Redis for many jobs.

local DEFAULT_DEDUP = 120000
local RECEIPT_MS = 16000
-- How long what Redis shall forget by itself outlives its time, which is compared in any case.
local SPARE_MS = 10000
-- A hash with a value of over 64 bytes is a table, not a list that is searched from its beginning.
local PAD = '-----------------------------------------------------------------'

-- Redis does nothing else during a call. So a call counts its work, in bytes that it reads or writes, and begins
-- nothing more when it has done this much: a few milliseconds. The caller asks again for what is left.
local WORK_MAX = 524288
-- What a job counts beside its bytes: one that is pushed, delivered or acknowledged; one whose delivery fails, or
-- that goes to or from the dead letters; an entry of a list that is only looked at.
local HANDLED, MOVED, SEEN = 512, 4096, 256
-- So many bytes are freed in the time in which one is read or written.
local FREED = 16
local work = 0
-- Jobs that one command takes from their consumers or out of the dead letters.
local MOVED_JOBS = 125

local NO_TOKEN = '\0\0\0\0\0\0\0\0'
local LIVES = 1024
-- Lists may begin with entries that stand for no job: the next call goes on to take them off.
local UNTRIMMED = 2048
-- Entries without a job that one call comes across, then others have their turn.
local STALE_MAX = 2000
local met = 0
local EXPIRED = 'expired: its time to live was over'

local packed, paused, packed_limits, packed_slices, packed_settings, had_extras, alarm =
  unpack(call('HMGET', C, COUNTERS, 'p', 'l', 'd', 'o', 'x', 'a'))
-- Whether jobs may have an EXTRA or an END. If not, nobody looks for them.
local extras = had_extras
local existed = packed and true or false
load_state(packed or string.rep('\0', 160))

-- At its limit of memory Redis refuses a script's first write if that needs memory, and none after it. So what
-- brings jobs is refused, and all else goes on: consumers make room, and leases live on. Neither
-- of these two writes anything.
-- ARGV[3]: P: it brings jobs. A number: it goes on with what a call has left, of whose first push so many jobs are
-- answered.
-- < and a number: from that time on, nobody waits for its pops.
local full = false
local brings = sub(ARGV[3], 1, 1) == 'P'
local resumed = tonumber(string.match(ARGV[3], '^%u*(%d+)'))
if brings then
  local tried = redis.pcall('ZADD', base .. 'n', 'XX', '0', '')
  full = type(tried) == 'table' and tried.err ~= nil
  if full and not string.find(tried.err, 'OOM', 1, true) then return tried end
end
if (full or not brings) and (#ARGV > 3 or (s.due > 0 and s.due <= now)) then
  call('UNLINK', base .. 'n')
end
local before = { acked = s.acked, expired = s.expired, died = s.died }
-- Of those that died in this call, how many had outlived their time.
local outlived = 0
local limits, settings
local woken = false
-- Slices of time of the acknowledged ids, one set for each width in use: its first slice that was
-- not unlinked, the last one that was written, and when the last of its ids is forgotten.
local slices = {}
local slices_changed = false

-- Reads the limits and the settings. A delivery costs `per` of the level, and each millisecond adds `rate`.
local function set_limits(text)
  packed_limits = text
  local jobs, drop, in_flight, rate, burst, dedup = 0, 0, 0, 0, 0, DEFAULT_DEDUP
  if text and text ~= '' then jobs, drop, in_flight, rate, burst, dedup = unpackb('>I8I1I4I4I4I8', text) end
  limits = {
    jobs = jobs, drop = drop, in_flight = in_flight, rate = rate, per = 1000, burst = burst, dedup = dedup, group = 1
  }
  settings = nil
  if not packed_settings then return end
  local lease, attempts, first, longest, retention, group, _, count, per = unpackb('>I6I6I6I4I6I4c16I4I4', packed_settings)
  settings = {
    lease = lease > 0 and lease - 1, retention = retention > 0 and retention - 1,
    attempts = attempts > 0 and pack('>I4', attempts - 1), backoff = first > 0 and pack('>I4I4', first - 1, longest)
  }
  limits.group = group
  if count > 0 then limits.rate, limits.per = count, per end
end
set_limits(packed_limits)

-- Parts of this script that not every call needs: functions are made anew in each call, and making
-- them takes longer than what a small call does with them. So a part is there only if the call may need it, as
-- ARGV[3] tells: t: it has a pop; s: it ends or extends leases; x: it has a single command, or a job with OPTIONS.
local is_rare = extras or not existed or string.find(ARGV[3], 'x', 1, true)
local parts, made = {}, {}
local function need(name)
  local part = made[name]
  if not part then
    part = parts[name]()
    made[name] = part
  end
  return part
end

-- What is written at the end of a run: lists of arguments by name.
local later = { head = {}, tail = {} }

local function many(name, key, arguments)
  local count = #arguments
  if count == 0 then return end
  if count <= CHUNK then
    call(name, key, unpack(arguments))
    return
  end
  for from = 1, count, CHUNK do
    call(name, key, unpack(arguments, from, min(from + CHUNK - 1, count)))
  end
end

-- One or two more arguments of that list.
local function add(name, one, other)
  local list = later[name]
  if not list then
    later[name] = { one, other or nil }
    return
  end
  local last = #list
  list[last + 1] = one
  if other then list[last + 2] = other end
end

-- The job is done, dead, cancelled or replaced; or its lease has ended, and it has returned, or its receipt is stale.
-- What follows from that is done when it is written.
local function has_ended(id, how, detail, result)
  if extras then add('ended', { id = id, how = how, detail = detail, result = result }) end
end

-- The job is ready, at that end of its priority: head or tail.
local function enqueue(at, priority, id)
  local list = later[at][priority]
  if not list then
    list = {}
    later[at][priority] = list
  end
  list[#list + 1] = id
end

-- Without formatting a number, which takes Lua as long as a command takes Redis.
local function list_of(priority)
  return base .. 'r' .. char(48 + priority)
end

local function flush_lists(name, at)
  local lists = later[at]
  if not next(lists) then return end
  later[at] = {}
  for priority, ids in pairs(lists) do
    many(name, list_of(priority), ids)
    s.lists = bit.bor(s.lists, bit.lshift(1, priority))
  end
end

-- Remembers an acknowledged id, unless the window is 0.
local function remember_done(id, token8)
  if limits.dedup == 0 then return end
  limits.until8 = limits.until8 or pack('>I8', now + limits.dedup)
  add('done', id, token8 .. limits.until8)
end

-- Remembers the receipt of an ack, for as long as that may be repeated.
local function remember_receipt(id, token8)
  add('acked', token8 .. sub(id, 9), token8 .. pack('>I8', now + RECEIPT_MS))
end

-- Cuts the ids down to those whose values in that hash fit into so many bytes, with `each` more for each of them and
-- with their marks; one at least. Counts that as work. Sizes are asked for: the next value may be half a megabyte,
-- however small the others were.
local function cut_to_fit(ids, key, room, each)
  local marked = key == B and call('EXISTS', M) == 1
  local bytes = 0
  for n, id in ipairs(ids) do
    local more = each + call('HSTRLEN', key, id) + (marked and call('HSTRLEN', M, id) or 0)
    if n > 1 and bytes + more > room then
      for at = #ids, n, -1 do ids[at] = nil end
      break
    end
    bytes = bytes + more
  end
  work = work + bytes
end

local function write(name, key, list)
  local arguments = later[list]
  if arguments then
    later[list] = nil
    many(name, key, arguments)
  end
end

-- Copies jobs for the running backups before they are first removed, cancelled or given a successor: see `backup.rs`.
local function keep_for_backups(ids)
  local backups = call('HGETALL', BACKUPS)
  for at = 1, #backups, 2 do
    local key, pushed_by, ends = base .. 'F' .. backups[at], unpackb('>I6I6', backups[at + 1])
    if ends > now then
      for _, id in ipairs(ids) do
        -- A dead letter has no record here.
        local record, kept = call('HGET', B, id), call('HGET', key, id)
        work = work + #(record or '')
        if kept == '' or (not kept and (not record or unpackb('>I6', record, 7) <= pushed_by)) then
          local copy = record and cmsgpack.pack({
            record, call('HGET', M, id), call('HGET', base .. 'u', id), call('HGET', base .. 's', id),
            call('ZSCORE', Z, member_of(record, id))
          })
          call('HSET', key, id, copy or '')
          if copy then call('HINCRBY', key, '', #copy) end
        end
      end
      call('PEXPIREAT', key, integer(ends))
    end
  end
end

-- Writes what a run of commands collected.
local function flush()
  write('HSET', B, 'records')
  if later.gone then keep_for_backups(later.gone) end
  write('HDEL', B, 'gone')
  write('ZADD', L, 'lease')
  write('ZREM', L, 'unlease')
  if later.hold and s.padded == 0 then
    add('hold', '', PAD)
    s.padded = 1
  end
  write('HSET', W, 'hold')
  write('HDEL', W, 'unhold')
  write('ZADD', Z, 'delay')
  if later.live then s.lists = bit.bor(s.lists, LIVES) end
  write('ZADD', E, 'live')
  write('ZREM', E, 'unlive')
  write('HSET', M, 'marks')
  write('HDEL', M, 'unmark')
  local done, acked, dead = later.done, later.acked, later.dead
  later.done, later.acked, later.dead = nil, nil, nil
  if acked then need('window').write_done(acked, RECEIPT_MS) end
  if done then need('window').write_done(done, limits.dedup) end
  if dead then need('dead').bury(dead) end
  flush_lists('LPUSH', 'head')
  flush_lists('RPUSH', 'tail')
  if (later.ended or later.fresh) and need('extra').flush() then flush() end
end

-- Jobs that are ready, delayed or leased. Where none has ever died, the totals tell that without a call.
local function count_live()
  return s.died == 0 and s.pushed - s.acked - s.purged or call('HLEN', B)
end

local function first_of(key, due)
  local at = tonumber(call('ZRANGE', key, '0', '0', 'WITHSCORES')[2])
  return (at and at < NEVER and (due == 0 or at < due)) and at or due
end

-- When the next thing happens by itself, 0 if nothing will; and how many jobs are ready.
local function next_due()
  local leased, delayed, due = call('ZCARD', L), call('ZCARD', Z), 0
  if leased > 0 then due = first_of(L, due) end
  if delayed > 0 then due = first_of(Z, due) end
  if bit.band(s.lists, LIVES) ~= 0 then due = first_of(E, due) end
  if extras then due = first_of(base .. 'L', due) end
  -- At once.
  if s.lists >= UNTRIMMED and (due == 0 or due > now) then due = now end
  return due, count_live() - delayed - leased
end
