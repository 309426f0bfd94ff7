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

local function account(bytes, is_pinned)
  grown = grown + bytes
  if is_pinned then pinned = pinned + bytes end
end

local function settle(done)
  if grown ~= 0 then call('HINCRBY', S, 'bytes', integer(grown)) end
  if pinned ~= 0 then call('HINCRBY', S, 'pinned', integer(pinned)) end
  return done
end

-- What an allocator takes for so many bytes: it has four sizes between two powers of two.
local function allocated(bytes)
  local _, bits = math.frexp(bytes)
  local step = math.max(2 ^ (bits - 3), 16)
  return math.ceil(bytes / step) * step
end

-- The memory of a key in Redis 7; later versions need less. Numbers count with their largest size, so that an increment
-- needs no room. Redis packs a hash whose fields are short.
local function cost(name, length, tags, expires)
  local count = tags == '' and 0 or select(2, string.gsub(tags, '[^\n]+', ''))
  local key = allocated(#name + 8)
  local bytes = 400 + 3 * key + allocated(math.max(length, 20) + 8) + 2 * #tags + count * (110 + key)
  if length > 64 or #tags > 64 then bytes = bytes + 340 end
  if expires then bytes = bytes + 200 + 2 * key + #tags end
  return bytes
end

-- Counts a key that has a record, and gives its traits.
local function enter(name, version, bytes, is_lock, stale)
  account(bytes, is_lock)
  if not is_lock then call('ZADD', E, version, name) end
  return integer(bytes) .. (is_lock and 'L' or '') .. (stale and '+' .. stale or '')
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
  if fenced then call('ZREM', E, unpack(names)) end
  if call('ZREM', X, unpack(names)) > 0 then call('HDEL', Y, unpack(names)) end
end

-- Forgets keys whose time is over, until about so many entries of lists are removed: a key is in that of each of its
-- tags too.
local is_swept
local function sweep(most)
  if is_swept then return end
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

local function next_version()
  return integer(known().version + 1)
end

local function set_version(version)
  call('HSET', S, 'version', version)
  known().version = version
end

