-- Reads, claims and deletes the cache of formats 1 to 6. `redis.rs` describes its keys, and puts
-- `format.lua` and the function `fence` in front of this file.
--
-- KEYS and the first three ARGV are those of `fence.lua`. The next one names the operation.

-- luacheck: std lua51, read globals redis KEYS ARGV slot fence

local call = redis.call
local HEIR = slot .. 'heir'
-- Redis serves no queue while a script runs, so each call handles a limited number of keys.
local PAGE_KEYS = 1000
local PAGE_FENCES = 400
local PAGE_BYTES = 768 * 1024
-- An upper bound for what a key takes in a log entry besides its name, value and tags.
local KEY_OVERHEAD = 128

-- Until the fence, formats 1 and 2 have their state and heartbeats under other names.
local state, beats = slot .. 'state', slot .. 'beats'
if call('TYPE', KEYS[1]).ok == 'hash' then state = KEYS[1] end
if call('TYPE', KEYS[2]).ok == 'hash' then beats = KEYS[2] end

local heir = call('GET', HEIR)
local has_cache = call('EXISTS', state, slot .. 'n', slot .. 'm') > 0
local operations = {}

-- A failover or a restart may lose the claim, and the fence with it. Without a claim, the caller
-- only measures the data.
local function is_lost(claim)
  return claim ~= '' and claim ~= heir
end

function operations.head()
  local fields = call('HMGET', state, 'version', 'policy', 'view')
  return { heir, has_cache and 1 or 0, fields[1] or '0', fields[2], fields[3], call('HVALS', beats) }
end

-- Sets the heir, unless the data belongs to another cluster or its import is done. The fence is part
-- of the same script, so a server that has the claim also has every write of the old nodes.
function operations.claim(cluster, claim)
  local owner, stage = string.match(heir or '', '^(%S+) (%S+)')
  if not heir or (owner == cluster and stage ~= 'done') then
    -- A full Redis refuses only the first write of a script, and only one that takes memory.
    call('DEL', slot .. '-')
    fence()
    call('SET', HEIR, claim)
  end
  return call('GET', HEIR) == claim and 1 or false
end

-- Returns the last name if more may follow, the pending removals, and the keys after `from`.
function operations.keys(claim, from)
  if is_lost(claim) then return false end
  local names = call('ZRANGEBYLEX', slot .. 'n', from, '+', 'LIMIT', 0, PAGE_KEYS)
  local last = names[PAGE_KEYS] or false
  local entries, bytes = {}, 0
  for at, name in ipairs(names) do
    local record = slot .. 'k:' .. name
    local entry = call('HMGET', record, 'n', 't', 'z', 'b', 'c', 'i', 'o')
    if entry[1] then
      local value = call(claim == '' and 'HSTRLEN' or 'HGET', record, 'v')
      bytes = bytes + KEY_OVERHEAD + #name + #(entry[2] or '') + (claim == '' and 0 or #value)
      if bytes > PAGE_BYTES and #entries > 0 then
        last = names[at - 1]
        break
      end
      entry[8], entry[9], entry[10] = name, value, call('PTTL', record)
      entries[#entries + 1] = entry
    end
  end
  return { last, call('HVALS', slot .. 'r'), entries }
end

-- Returns the next cursor, and the name and token of each fence that has not expired.
function operations.fences(claim, cursor)
  if is_lost(claim) then return false end
  local now = call('TIME')[1] * 1000
  local page = call('HSCAN', slot .. 'm', cursor, 'COUNT', PAGE_FENCES)
  local fences = {}
  for at = 1, #page[2], 2 do
    local token, ends = string.match(page[2][at + 1], '^(%d*) (%d*) ')
    if token ~= '' and (ends == '' or tonumber(ends) > now) then
      fences[#fences + 1] = { page[2][at], token }
    end
  end
  return { page[1], fences }
end

-- Deletes some of the old keys, and returns the next cursor.
function operations.delete(claim, cursor)
  if claim ~= heir then return false end
  -- These keep old nodes from writing, and new clusters from importing.
  local kept = { [HEIR] = true, [slot .. 'format'] = true, [KEYS[1]] = true, [KEYS[2]] = true }
  local page = call('SCAN', cursor, 'MATCH', slot .. '*', 'COUNT', PAGE_KEYS)
  for _, key in ipairs(page[2]) do
    if not kept[key] then call('UNLINK', key) end
  end
  return page[1]
end

return operations[ARGV[4]](ARGV[5], ARGV[6])
