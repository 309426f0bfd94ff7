-- Evictions, the policy, and the count of keys from earlier formats.

-- Keys that a heartbeat counts.
local COUNTED_AT_ONCE = 500

-- E, epoch, "<partition> <node>" or nothing, generation, and for each key its name and its version
local function evict()
  if not takes(ARGV[2], ARGV[3], ARGV[4]) then return { 'x' } end
  local keys = {}
  if call('HGET', S, 'policy') == 'evict' then
    has_marks = call('EXISTS', M) == 1
    for at = 5, #ARGV, 2 do
      local name = ARGV[at]
      local held = call('HMGET', base .. 'k:' .. name, 'n', 'z', 't')
      local bytes, is_lock = traits(held[2])
      if held[1] == ARGV[at + 1] and bytes and not is_lock then
        call('UNLINK', base .. 'k:' .. name)
        keys[#keys + 1] = { name, held[2], held[3] }
        if has_marks then
          local left = mark_of(name)
          outlive(left, now)
          save(name, left)
        end
      end
    end
    unlist(keys)
    if #keys > 0 then call('HINCRBY', S, 'evicted', #keys) end
  end
  return { 'e', #keys }
end

-- P, policy, whether only if there is none. A store that was emptied gets `evict` from a node that knows no better; that
-- is a guess, and gives way to what another node remembers.
local function set_policy()
  small()
  local policy, is_guess = unpack(call('HMGET', S, 'policy', 'guess'))
  local if_none = ARGV[3] ~= ''
  if if_none and policy and (is_guess ~= '1' or ARGV[2] == 'evict') then return 0 end
  call('HSET', S, 'policy', ARGV[2], 'guess', if_none and ARGV[2] == 'evict' and '1' or '0')
  return 1
end

-- Counts the next keys that were written before format 3. `counted` is where to go on; `+` is the end of all names.
local function count_earlier()
  local from = call('HGET', S, 'counted') or '-'
  if from == '+' then return end
  local names = call('ZRANGEBYLEX', N, from, '+', 'LIMIT', 0, COUNTED_AT_ONCE)
  for _, name in ipairs(names) do
    local at = base .. 'k:' .. name
    local held = call('HMGET', at, 'n', 'z', 't')
    if held[1] and not held[2] then
      local length, expires = call('HSTRLEN', at, 'v'), call('PTTL', at) >= 0
      local bytes, is_lock = cost(name, length, held[3], expires), expires and length <= LOCK_BYTES_MAX
      local now_z = traits_as_text(bytes, is_lock)
      enter(name, held[1], bytes, is_lock)
      call('HSET', at, 'z', now_z)
      if expires then call('HSET', Y, name, now_z .. '\t' .. held[3]) end
    end
  end
  call('HSET', S, 'counted', #names < COUNTED_AT_ONCE and '+' or '(' .. names[#names])
end

