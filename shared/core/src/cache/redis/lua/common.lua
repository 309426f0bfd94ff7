-- The memory of dsync's cache in Redis. What is common to the script of commands and that of reads.
--
-- KEYS[1] is `s`; all keys are named alike but for what follows the hash tag, so that all of them are
-- on one node of a cluster. Versions, epochs and generations are decimal texts; Lua's numbers are
-- exact up to 2^53. Tags are one text, with a line feed between two of them: no name has one.
--
--   s      HASH    version: that of the last change, or passed over since; serving: the epoch that writes are taken of;
--                  epoch, view: who takes part; members: their names, each between line feeds;
--                  policy, guess: see `room.lua`
--   f      HASH    "<partition> <node>" -> first generation that may write
--   b      HASH    node -> "<ms> <count> <member>": signs of life
--   k:KEY  HASH    v: value, n: version, t: tags, i: id of the last write, o: its outcome
--   g:KEY  STRING  id16 outcome: the last write of a key that is not there; it is kept a while
--   n      ZSET    KEY -> 0: those that are there, and those whose time is over in `x`
--   t:TAG  ZSET    KEY -> 0: likewise, of a tag
--   x      ZSET    KEY -> ms when its time is over: Redis drops `k:KEY` by itself, a sweep the rest
--   y      HASH    KEY -> tags of those in `x`
--
-- Since format 3, `s` is called `state`, and `b` `beats`; and there are these:
--
--   state          bytes: the memory of all keys and marks; pinned: that of locks and marks; evicted: a number of keys;
--                  counted: how far the keys of earlier formats were counted; floor: see `v`
--   k:KEY          z: TRAITS, once it is counted
--   y              KEY -> TRAITS, a tab, and the tags
--   e      ZSET    KEY -> version: those in `n` that are counted, and no locks
--   m      HASH    KEY -> its mark: "<fence> <ms of its end> <ticket> <ms of its end> <id16 of the claim>"
--   w      ZSET    KEY -> ms when nothing is left of its mark
--   v      ZSET    "p<prefix>" or "t<tag>" -> version: the latest invalidations; `floor` is that of the last one dropped
--
-- Since format 4:
--
--   state          expired: a number of keys
--   k:KEY          b: the version at which it was last set anew, if it was changed since
--   r      HASH    id -> "<last version> <node>", and lines "p<prefix>", "t<tag>" or "o<prefix>" (all others): removals
--
-- Since format 6:
--
--   k:KEY          c: the version at which the value was stored, if only the time to live has changed since
--
-- OUTCOME: S set, D0 D1 deleted, N<sum>, U<version> unmet, X no number, O overflow, P put, F<token> stale fence,
-- L superseded load, R being removed, Q no room for pins.
-- TRAITS: the bytes that it counts for; L if it may be a lock; +<ms> if it is kept so long after it has expired.

local try, call, pcall, unpack = pcall, redis.call, redis.pcall, unpack
local sub, find, match, gmatch = string.sub, string.find, string.match, string.gmatch

local base = slot
local S, B = base .. 'state', base .. 'beats'
local N, X, Y = base .. 'n', base .. 'x', base .. 'y'
local E, M, W, V = base .. 'e', base .. 'm', base .. 'w', base .. 'v'

local time = call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)

local function integer(number)
  return string.format('%.0f', number)
end

-- Bytes in use, and how many there may be; 0 and 0 where the server does not tell.
local function used()
  local memory = pcall('INFO', 'memory')
  if type(memory) == 'table' then return '0', '0' end
  return match(memory, 'used_memory:(%d+)') or '0', match(memory, '\nmaxmemory:(%d+)') or '0'
end

-- Bytes, whether it is a lock, and for how long it is kept; nothing if it is not counted.
local function traits(z)
  if not z then return end
  local plain = tonumber(z)
  if plain then return plain, false end
  local bytes, lock, stale = match(z, '^(%d+)(L?)%+?(%d*)$')
  return tonumber(bytes), lock ~= '', tonumber(stale)
end

-- The time to live of a record, -1 if it has none. If it has expired and is kept: false, and since how many ms.
local function ttl_of(record, z)
  local ttl, _, _, stale = call('PTTL', record), traits(z)
  if not stale then return ttl end
  return ttl > stale and ttl - stale, stale - ttl
end

-- False if a call of several writes knows that no key has a mark.
local has_marks = true

-- What is left of the mark of a key. A fence has 20 digits, so that fences compare as texts.
local function mark_of(name)
  local text = has_marks and call('HGET', M, name)
  if not text then return {} end
  local mark = { stored = true }
  local fence, fence_end, ticket, load_end, holder = match(text, '^(%d*) (%d*) (%d*) (%d*) (.*)$')
  fence_end, load_end = tonumber(fence_end), tonumber(load_end)
  if fence ~= '' and (not fence_end or fence_end > now) then mark.fence, mark.fence_end = fence, fence_end end
  if load_end and load_end > now then mark.ticket, mark.load_end, mark.holder = ticket, load_end, holder end
  return mark
end
