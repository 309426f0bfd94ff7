-- The lists that keys are in, and the count of their memory.

-- Entries of lists that a write removes: more than it can add.
local SWEEP = 64
-- Entries of lists that a heartbeat removes, or a write that finds no room.
local SWEEP_MANY = 3000
-- Lists that have every key with a time to live: `n`, `x` and `y`.
local LISTS = 3
local LOCK_BYTES_MAX = 128

-- What this call adds to the count, and to its pinned part. `settle` writes it.
local grown, pinned = 0, 0
local expired = 0

local function account(bytes, is_pinned)
  grown = grown + bytes
  if is_pinned then pinned = pinned + bytes end
end

-- Entries that wait for `flush`, by list: one command adds those of all writes. Whatever reads a list, or removes from
-- it, flushes first.
local added

local function add(list, one, other)
  added = added or {}
  local all = added[list] or {}
  local count = #all
  added[list], all[count + 1], all[count + 2] = all, one, other
end

local function flush()
  if not added then return end
  local all = added
  added = nil
  for list, entries in pairs(all) do call(list == Y and 'HSET' or 'ZADD', list, unpack(entries)) end
end

-- What an allocator takes for so many bytes: it has four sizes between two powers of two.
local function allocated(bytes)
  local step = 16
  while step * 8 <= bytes do step = step * 2 end
  return bytes + -bytes % step
end

-- The memory of a key in Redis 7; later versions need less. Numbers count with their largest size, so that an increment
-- needs no room. Redis packs a hash whose fields are short.
local function cost(name, length, tags, expires)
  local count = tags == '' and 0 or select(2, string.gsub(tags, '[^\n]+', ''))
  local key = allocated(#name + 8)
  local bytes = 400 + 3 * key + allocated(length > 20 and length + 8 or 28) + 2 * #tags + count * (110 + key)
  if length > 64 or #tags > 64 then bytes = bytes + 340 end
  if expires then bytes = bytes + 200 + 2 * key + #tags end
  return bytes
end

-- Sizes as text: the writes of a call mostly have the same.
local sizes_as_text = {}

local function traits_as_text(bytes, is_lock, stale)
  local text = sizes_as_text[bytes] or integer(bytes)
  sizes_as_text[bytes] = text
  if not (is_lock or stale) then return text end
  return text .. (is_lock and 'L' or '') .. (stale and '+' .. stale or '')
end

-- Counts a key that has a record.
local function enter(name, version, bytes, is_lock)
  account(bytes, is_lock)
  if not is_lock then add(E, version, name) end
end

-- The entry of a key in `y`, as `unlist` takes it.
local function left_of(name)
  local entry = call('HGET', Y, name) or ''
  local z, tags = match(entry, '^(.-)\t(.*)$')
  return { name, z, tags or entry }
end

-- Takes keys out of all lists and out of the count; each is its name, its traits and its tags. One command takes all of
-- them out of a list.
local function unlist(keys)
  if #keys == 0 then return end
  flush()
  local names, tagged = {}, {}
  for at, key in ipairs(keys) do
    names[at] = key[1]
    local bytes, is_lock = traits(key[2])
    if bytes then account(-bytes, is_lock) end
    for tag in gmatch(key[3], '[^\n]+') do
      local list = tagged[tag] or {}
      list[#list + 1], tagged[tag] = key[1], list
    end
  end
  for tag, list in pairs(tagged) do call('ZREM', base .. 't:' .. tag, unpack(list)) end
  call('ZREM', N, unpack(names))
  call('ZREM', E, unpack(names))
  if call('ZREM', X, unpack(names)) > 0 then call('HDEL', Y, unpack(names)) end
end

-- Forgets keys whose time is over, until about so many entries of lists are removed: a key is in that of each of its
-- tags too.
local is_swept
local function sweep(most)
  if is_swept then return end
  flush()
  local over = call('ZRANGEBYSCORE', X, '-inf', '(' .. integer(now), 'LIMIT', 0, math.ceil(most / LISTS))
  is_swept = #over == 0
  local keys = {}
  for _, name in ipairs(over) do
    if most <= 0 then break end
    most = most - LISTS
    if call('EXISTS', base .. 'k:' .. name) == 1 then
      -- The clock went back, perhaps: another time.
      call('ZADD', X, integer(now + 1000), name)
    else
      keys[#keys + 1] = left_of(name)
      for tag in gmatch(keys[#keys][3], '[^\n]+') do most = most - 1 - #tag / 128 end
    end
  end
  expired = expired + #keys
  unlist(keys)
end

-- The first write of what needs memory failed: nothing was done.
local function refused(failed)
  if not find(failed.err, 'OOM', 1, true) then return failed end
  local bytes, limit = used()
  return { 'f', bytes, limit }
end

local function is_error(done)
  return type(done) == 'table' and done.err
end

-- Redis refuses what takes memory if it is the first write of a script and the memory is full. This
-- is one that takes none: what follows is small, and must be possible then too.
local function small()
  call('DEL', base .. '-')
end

-- What no write changes in the state, but for the version. A call reads it once.
local state
local function known()
  if not state then
    local held = call('HMGET', S, 'version', 'serving', 'policy', 'bytes')
    state = { version = held[1] or '0', serving = held[2], policy = held[3], bytes = tonumber(held[4]) or 0 }
  end
  return state
end

-- The next version, after so many that are passed over.
local function next_version(skip)
  return integer(known().version + 1 + (skip or 0))
end

local function set_version(version)
  known().version, state.is_changed = version, true
end

-- Entries of lists that `settle` removes.
local to_sweep = 0

-- Ends a call: writes what its commands have in common.
local function settle(done)
  if state and state.is_changed then call('HSET', S, 'version', state.version) end
  flush()
  if to_sweep > 0 then sweep(math.min(to_sweep, SWEEP_MANY)) end
  if grown ~= 0 then call('HINCRBY', S, 'bytes', integer(grown)) end
  if pinned ~= 0 then call('HINCRBY', S, 'pinned', integer(pinned)) end
  if expired > 0 then call('HINCRBY', S, 'expired', expired) end
  return done
end

