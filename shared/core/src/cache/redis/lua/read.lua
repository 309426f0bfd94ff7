-- Looks. They write nothing.

local CHUNK = 256
-- Names that one call looks at: behind some there is nothing, for their time is over.
local LOOKS = 1024
-- Size of values after which a call reads no further key.
local GETS_BYTES = 1048576

local function length(tags)
  local plain = string.gsub(tags, '\n', '')
  return #plain
end

local function get(name, version)
  local record = base .. 'k:' .. name
  local held = call('HMGET', record, 'n', 'v', 't', 'z')
  local ttl = held[1] and ttl_of(record, held[4])
  if not ttl then return { version } end
  return { version, held[1], held[2], held[3], ttl }
end

-- G, key; once or several times. Of several, it gives a list of the first answers.
local function gets()
  local version = call('HGET', S, 'version') or '0'
  if #ARGV == 2 then return get(ARGV[2], version) end
  local answers, bytes = {}, 0
  for at = 2, #ARGV, 2 do
    local answer = get(ARGV[at], version)
    answers[#answers + 1], bytes = answer, bytes + #(answer[3] or '')
    if bytes >= GETS_BYTES then break end
  end
  return answers
end

-- C, key. Returns the version at which the value was stored, or -1 if the key is missing.
local function value_version()
  local record = base .. 'k:' .. ARGV[2]
  local held = call('HMGET', record, 'n', 'c', 'z')
  return held[1] and ttl_of(record, held[3]) and tonumber(held[2] or held[1]) or -1
end

-- L, key
local function loading()
  local record = base .. 'k:' .. ARGV[2]
  local is_claimed, z = mark_of(ARGV[2]).ticket and 1 or 0, call('HGET', record, 'z')
  local ttl, since = ttl_of(record, z)
  if ttl then return { is_claimed } end
  local held = call('HMGET', record, 'n', 'v', 't')
  return { is_claimed, held[1], held[2], held[3], since }
end

-- K, tag (after a letter) or nothing for all keys, from, to, keys at most, bytes at most, whether with those that are
-- kept after they have expired. Gives whether there may be more, the keys, and where to go on if none was found yet.
local function keys()
  local set = ARGV[2] == '' and N or base .. 't:' .. sub(ARGV[2], 2)
  local from, limit, most = ARGV[3], tonumber(ARGV[5]), tonumber(ARGV[6])
  local found, count, bytes, looks = {}, 0, 0, 0
  while true do
    if looks >= LOOKS then return { 1, found, count == 0 and sub(from, 2) or '' } end
    looks = looks + CHUNK
    local names = call('ZRANGEBYLEX', set, from, ARGV[4], 'LIMIT', 0, CHUNK)
    for _, name in ipairs(names) do
      local record = base .. 'k:' .. name
      local held = call('HMGET', record, 'n', 't', 'z')
      local ttl = held[1] and (ttl_of(record, held[3]) or (ARGV[7] ~= '' and 0))
      if ttl then
        bytes = bytes + #name + length(held[2])
        if count == limit or (bytes > most and count > 0) then return { 1, found, '' } end
        count = count + 1
        found[count] = { name, held[1], call('HSTRLEN', record, 'v'), ttl, held[2] }
      end
    end
    if #names < CHUNK then return { 0, found, '' } end
    from = '(' .. names[#names]
  end
end

-- Z, limit
local function usage()
  local keys = call('ZCARD', N) - call('ZCOUNT', X, '-inf', '(' .. integer(now))
  local state = call('HMGET', S, 'policy', 'bytes', 'pinned', 'evicted')
  local policy, counted = state[1] or 'legacy', state[2] or '0'
  local bytes, limit = counted, ARGV[2]
  if policy == 'legacy' then bytes, limit = used() end
  return { keys, bytes, limit, policy, counted, state[3] or '0', call('ZCARD', E), state[4] or '0' }
end

-- S, and for each run its first and its last rank. Gives the name, the version and the traits of each key, in one list.
local function sample()
  local found, count, prefix = {}, 0, base .. 'k:'
  for at = 2, #ARGV, 2 do
    for _, name in ipairs(call('ZRANGE', E, ARGV[at], ARGV[at + 1])) do
      local held = call('HMGET', prefix .. name, 'n', 'z')
      if held[2] then
        found[count + 1], found[count + 2], found[count + 3], count = name, held[1], held[2], count + 3
      end
    end
  end
  return found
end

if ARGV[1] == 'G' then return gets() end
if ARGV[1] == 'C' then return value_version() end
if ARGV[1] == 'K' then return keys() end
if ARGV[1] == 'L' then return loading() end
if ARGV[1] == 'S' then return sample() end
return usage()
