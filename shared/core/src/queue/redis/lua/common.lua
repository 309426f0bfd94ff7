-- One queue of dsync in Redis. What is common to the script of commands and that of reads.
--
-- KEYS[1] is the queue's `c`; all its keys are named alike but for what follows the last colon, and
-- have one hash tag, so that they are on one node of a cluster. NAMES has the queues of the
-- partition. Numbers are big-endian, so that the order of bytes is that of numbers; Lua's are exact
-- up to 2^53, which milliseconds and microseconds of this epoch do not reach. Ids are 16 bytes.
--
--   c    HASH    S, before format 3 s: the counters of STATE, in S also as a list in MessagePack; p: why it is paused;
--                l: its limits, packed, unless they are the default; d: the slices of time of `t`; o: its SETTINGS;
--                x: there, if it has ever had any of `u` to `i`; a: when the first schedule is due, there if it has any;
--                w: where in `h` the search for groups with room goes on, after their limit has changed;
--                since format 4, P and B: when it was paused, and by whom; W: its threshold for warnings;
--                since format 5, R, E and D: the counts of `Discarded`; Em and Ed: where trimming continues in `m` and `d`;
--                since format 6, K: there if any dead letter may be deleted for memory; F: how many were; Ex: where in `x` the
--                search for expired and dropped jobs continues;
--                since format 7, Su: the receipt of the suspect that was leased last;
--                Rx: the MEMBER of the renamed dead letter after which an unfinished redrive continues in `x`;
--                N: the bytes of live jobs up to which follow-ups are accepted while memory is full
--   b    HASH    id -> RECORD of every job that is ready, delayed or leased
--   r0-9 LIST    ids that are ready, by priority; entries that `g` counts are passed over. The first one stands
--                for a job, unless UNTRIMMED says that a call had to stop before it came to one
--   z    ZSET    MEMBER -> due ms: delayed; NEVER if it waits for its group
--   l    ZSET    token8 id -> end of the lease ms
--   w    HASH    id -> token8, the head of its record, consumer: leased. The fence.
--   S    ZSET    MEMBER -> 0: a suspect that is in `z` because another one was leased. Since format 7
--   e    ZSET    MEMBER -> end of life ms, of jobs with a ttl that are ready or delayed
--   m    HASH    id -> MARKS of a job that was leased before and is ready, delayed or leased
--   g    HASH    priority1 id -> entries of that list which stand for no job any more. They are all
--                nearer to the head than the live entry of the id: a job enters at the tail, and at
--                the head only after it was taken from there
--   d    HASH    id -> since6, cause (2+), marks (4+), RECORD of a dead letter
--   x    ZSET    MEMBER -> died ms
--   tW.N HASH    id -> token8, until8: acknowledged, with `until` in the N-th slice of W ms; also
--                under token8 and the second half of the id, if the id is not remembered for as long as a receipt;
--                then `!` if the job had a result or was cancelled
--   pHEX STRING  until8 claimed1, then token8 id of each job that the pop request HEX was given
--   P    ZSET    HEX -> when to look next whether that pop, whose lease is long, still has a job
--   aN   HASH    key16 -> what was answered to a command that is carried out once, in the N-th slice;
--                key16 and `+` -> what a command that moves dead letters has left, or the generation of a push
--   n    nothing: a key that is named and never there
--   u    HASH    id -> EXTRA of a job that is ready, delayed or leased, if it has one
--   v    HASH    id -> EXTRA of a dead letter
--   s    HASH    id -> the job that follows when this one has ended: JOB (4+), and the rest of its RECORD
--   k    HASH    group -> number of its admitted jobs and purged leases
--   h    ZSET    TICKET -> 0: waits for its group
--   H    ZSET    TICKET -> 0: admitted, and not leased. This and the next three since format 4
--   Z    ZSET    MEMBER -> priority: waits for its group
--   W    HASH    token8 id -> group: a lease whose job was purged
--   L    ZSET    token8 id -> end of that lease ms
--   j    HASH    id -> END: ended6, kept until6, c (cancelled), d (done) or r and the result. A capital letter is followed
--                by generation8; such an END is under id generation8 once another job has the id
--   i    ZSET    field of `j` -> until when its END is kept
--   FID  HASH    id -> RECORD, MARKS, EXTRA, successor and due ms in MessagePack: a job as the backup ID must see it. Empty if
--                the job has died, and its successor stands in for it. The field without a name has the bytes of the copies
--   f    HASH    name of a fence -> token8
--   q    HASH    name -> SCHEDULE: stamp8, next?, definition
--   o    ZSET    name of a schedule -> next ms, or NEVER
--   y    ZSET    name of a schedule -> 0
--
-- `w` and `t` have a field without a name and with a long value beside: a hash with one is a table,
-- not a list that is searched from its beginning.
--
-- RECORD: HEAD, id (1+, empty if it is the hexadecimal digits), headers (2+), payload.
-- MARKS:  attempts4, how1 and token8 of what ended the last lease, consumer (1+), number of errors1,
--         errors (2+ each), oldest first. While how1 is 0, since format 4, token8 is of the first lease that ran out.
--         Since format 7, the upper six bits of how1 count the expired leases in a row of a job with the default attempts.
-- MEMBER: no6 id priority1, so that equal times keep the order of pushes.
-- TICKET: group (1+), rank1, MEMBER.
-- JOB:    as it is pushed: id, delay4, HEAD from the priority on. Since format 3 then defaults1 (1: the attempts are
--         the queue's, 2: the backoff), and OPTIONS if it has any.
-- OPTIONS: if-exists1, delay6, ttl6, instant?, time limit4, retention?, group (1+), token8 and name of a fence (2+),
--         MARKS (4+), `x` and the cause of a dead letter (2+). What is empty is missing. Since format 4 there may follow
--         generation8, ttl of a redrive6, standing1 (1: outside, 2: joined, 3: begun), and since format 7 the time for retries6.
-- EXTRA:  a table in MessagePack: group; admitted, or waiting (its entry in `h`); ticket (that in `H`); begun; timeout;
--         retention; ttl, if HEAD has another; at; moved (no longer read); progress;
--         cancelled; successor; superseded; generation; retry_until.
-- SETTINGS: lease?, attempts?, first pause?, longest pause4, retention?, jobs of a group4, for SQS16, rate4, its ms4.
-- A number with `?` has 6 bytes, and is one more than its value; 0: missing.

local call, unpack = redis.call, unpack
local pack, unpackb = struct.pack, struct.unpack
local sub, byte, char, concat = string.sub, string.byte, string.char, table.concat
local floor, min, max = math.floor, math.min, math.max

-- no, pushed ms, end of life ms (0: none), priority, payload bytes, header bytes, most attempts,
-- first pause, longest pause, ttl: 41 bytes. The first three are the script's, the rest the caller's.
local HEAD = '>I6I6I6I1I4I2I4I4I4I4'
local HEAD_BYTES = 41
local JOB_BYTES = 43
local NEVER = 2 ^ 52
local STATE = '>I8I8I8I8I8I8I8I8I8I8I8I8I8I8I8I8I8I8I8I8'
-- Arguments of one call of Redis, below what Lua's stack holds; even, for pairs.
local CHUNK = 1000

local COUNTERS = 'S'
local base = sub(KEYS[1], 1, -2)
local C, B, L, W, Z = KEYS[1], base .. 'b', base .. 'l', base .. 'w', base .. 'z'
local M, E, D, X, G = base .. 'm', base .. 'e', base .. 'd', base .. 'x', base .. 'g'

-- The caller's clock is for tests only.
local now, now_us
if ARGV[1] == '' then
  local time = call('TIME')
  now_us = time[1] * 1000000 + time[2]
  now = floor(now_us / 1000)
else
  now = tonumber(ARGV[1])
  now_us = now * 1000
end

local function integer(number)
  return string.format('%.0f', number)
end

-- HMGET or ZMSCORE of many, in one table; what is not there is false.
local function fetch(name, key, fields)
  local count = #fields
  if count == 0 then return {} end
  if count <= CHUNK then return call(name, key, unpack(fields)) end
  local all = {}
  for from = 1, count, CHUNK do
    local part = call(name, key, unpack(fields, from, min(from + CHUNK - 1, count)))
    for at = 1, #part do all[from + at - 1] = part[at] end
  end
  return all
end

local function member_of(head, id)
  return sub(head, 1, 6) .. id .. sub(head, 19, 19)
end

local function id_of(member)
  return sub(member, 7, 22)
end

local function priority_of(member)
  return byte(member, 23)
end

-- Since, cause, marks (empty: never delivered) and record of a dead letter.
local function open_dead(value)
  local since, length = unpackb('>I6I2', value)
  local cause = sub(value, 9, 8 + length)
  local marks = unpackb('>I4', value, 9 + length)
  local at = 13 + length
  return since, cause, sub(value, at, at + marks - 1), sub(value, at + marks)
end

-- The approximate memory of a job or a result in Redis, excluding its payload.
local ITEM_BYTES = 260
-- The memory that the first failure of a job adds, if only the class of its error is stored.
local FAILURE_BYTES = 320

-- The memory that the queue reserves for the jobs that have not failed yet. See `reserve.lua`.
local function reserved_bytes()
  return (call('HLEN', B) - call('HLEN', M)) * FAILURE_BYTES
end

-- Returns MARKS with only both ends of their last error, and with its summary line if `keeps_summary` is set.
local function shorten_errors(marks, keeps_summary)
  local SHORT_ERROR_BYTES = 256
  local SUMMARY_BYTES = 242
  local head = marks ~= '' and 14 + byte(marks, 14)
  if not head or byte(marks, head + 1) == 0 then return marks end
  local last, at = nil, head + 2
  for _ = 1, byte(marks, head + 1) do
    local size = unpackb('>I2', marks, at)
    last, at = sub(marks, at + 2, at + 1 + size), at + 2 + size
  end
  if #last > SHORT_ERROR_BYTES then
    -- As `text::abridged`, which does not split a UTF-8 character.
    local mark = ' … '
    local half = floor((SHORT_ERROR_BYTES - #mark) / 2)
    local summary = keeps_summary and #(string.match(last, '^[^\n]*\n\n') or '') or 0
    local to = summary <= SUMMARY_BYTES and max(half, summary) or half
    local from = #last - (2 * half - to) + 1
    while bit.band(byte(last, to + 1), 192) == 128 do to = to - 1 end
    while bit.band(byte(last, from), 192) == 128 do from = from + 1 end
    last = sub(last, 1, to) .. mark .. sub(last, from)
  end
  return sub(marks, 1, head) .. pack('>I1I2', 1, #last) .. last
end

-- The memory of the acknowledged ids that are remembered, given the slices of time in field `d`.
local function remembered_id_bytes(slices)
  local count = 0
  for from = 1, #slices, 32 do
    local width, first, last = unpackb('>I8I8I8', slices, from)
    for slice = max(first, last - 16), last do
      count = count + call('HLEN', base .. 't' .. integer(width) .. '.' .. integer(slice))
    end
  end
  return count * 100
end

local SLICE_MS = 8192

-- The memory that follows the rate of jobs: remembered ids, and stored replies, which hold the jobs of `pop --ack`.
local function rate_bytes(slices)
  local bytes, present = remembered_id_bytes(slices), floor(now / SLICE_MS)
  for slice = present - 2, present + 2 do
    bytes = bytes + (tonumber(redis.pcall('MEMORY', 'USAGE', base .. 'a' .. integer(slice), 'SAMPLES', 32)) or 0)
  end
  return bytes
end

-- The counters: the token and the number given last, when the next thing happens, bytes of payloads
-- here and in the dead letters, entries in lists without a job, the level of the rate and since when,
-- lists that may have entries (and LIVES, if jobs with a ttl may be in `e`; and UNTRIMMED), whether `w` is padded;
-- and the totals.
local s
local function load_state(packed)
  -- STATE begins with a 0, and MessagePack does not. The step to format 3 leaves a STATE as it is.
  local all = byte(packed) == 0 and { unpackb(STATE, packed) } or cmsgpack.unpack(packed)
  local token, no, due, bytes, dead_bytes, stale, level, filled, lists, padded, pushed, duplicates,
    refused, delivered, acked, failed, expired, died, redriven, purged = unpack(all)
  s = {
    token = token, no = no, due = due, bytes = bytes, dead_bytes = dead_bytes, stale = stale,
    level = level, filled = filled, lists = lists, padded = padded, pushed = pushed,
    duplicates = duplicates, refused = refused, delivered = delivered, acked = acked,
    failed = failed, expired = expired, died = died, redriven = redriven, purged = purged
  }
end

-- As STATE, or `is_short`: every call writes them to the append-only file, and MessagePack takes a third of the bytes.
local function save_state(is_short)
  local all = {
    s.token, s.no, s.due, s.bytes, s.dead_bytes, s.stale, s.level, s.filled, s.lists, s.padded, s.pushed,
    s.duplicates, s.refused, s.delivered, s.acked, s.failed, s.expired, s.died, s.redriven, s.purged
  }
  return is_short and cmsgpack.pack(all) or pack(STATE, unpack(all))
end
