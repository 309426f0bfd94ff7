-- Decides whether Redis has the memory for a push. `budget.rs` has the rules for Raft.
--
-- A job that fails takes more memory than one that waits, and failures cannot be refused. So each queue reserves that
-- memory for its jobs that have not failed yet, and a push is judged by the sum of used and reserved memory.

-- A queue checks the memory, and updates its reservation, once in this many job events.
local CHECK_EVERY = 64

parts.reserve = function()
  -- Reservations are rounded down to this many jobs, so that a queue that empties leaves none behind.
  local RESERVATION_JOBS = 256
  -- The most memory that a failed job adds after its errors were shortened.
  local FAILED_JOB_BYTES = 700

  -- Returns the hash of reserved bytes by queue, whose empty field has their sum. In a Redis Cluster a script can use
  -- only the keys of its partition.
  local function reservations()
    local info = redis.pcall('INFO', 'cluster')
    local is_single = type(info) == 'string' and string.find(info, 'cluster_enabled:0', 1, true)
    return is_single and 'dsync:reserved' or slot .. 'reserved'
  end

  -- Returns the used and reserved memory of this server, its limit, and the used memory alone. The limit is 0 if there
  -- is none, or it is unknown.
  local function server_memory()
    local info = redis.pcall('INFO', 'memory')
    if type(info) ~= 'string' then return 0, 0, 0 end
    local function field(name) return tonumber(string.match(info, '\n' .. name .. ':(%d+)') or 0) end
    local limit = field('maxmemory')
    if limit == 0 then return 0, 0, 0 end
    local used = field('used_memory') - field('mem_not_counted_for_evict')
    local all, own = unpack(call('HMGET', reservations(), '', C))
    return used + (all or 0) - (own or 0) + reserved_bytes(), limit, used
  end

  local function update()
    local unit = RESERVATION_JOBS * FAILURE_BYTES
    local key, bytes = reservations(), floor(reserved_bytes() / unit) * unit
    local before = tonumber(call('HGET', key, C) or 0)
    if bytes == before then return end
    if bytes > 0 then call('HSET', key, C, integer(bytes)) else call('HDEL', key, C) end
    if call('HINCRBY', key, '', integer(bytes - before)) <= 0 then call('UNLINK', key) end
  end

  -- Returns whether a follow-up leaves the live jobs, which take `live` bytes, hardly larger than they have been since
  -- memory became full. Such follow-ups let workers empty a queue, whatever has filled the memory.
  local function replaces_finished_jobs(live, limit)
    local before = tonumber(call('HGET', C, 'N') or NEVER)
    local ceiling = min(before, live + floor(limit / 32))
    if ceiling < before then call('HSET', C, 'N', integer(ceiling)) end
    return live < ceiling
  end

  -- `is_at_maxmemory`: Redis itself refuses writes. The total includes rate memory and the history that is never
  -- trimmed, so the room beyond the limit is larger than with Raft.
  local function has_room(is_follow_up, is_at_maxmemory)
    local charged, limit, used = server_memory()
    if limit == 0 then return not is_at_maxmemory end
    if charged < limit and not is_at_maxmemory then
      call('HDEL', C, 'N')
      return true
    end
    local excess, dead = charged - limit, call('HLEN', D)
    local live = s.bytes + call('HLEN', B) * (ITEM_BYTES + FAILURE_BYTES)
    local backlog, rate = live + s.dead_bytes + dead * ITEM_BYTES, rate_bytes(packed_slices or '')
    local is_small = backlog < limit / 64
    -- A queue is refused once it has as much rate memory as is left, which leaves room for the other queues.
    if not is_follow_up then return is_small and backlog * 16 + rate < limit / 2 - excess end
    -- Failures and the ids of finished jobs do not count, or each refusal would cause more. A script cannot see
    -- those of other queues, so a queue whose workers keep up is exempt.
    local byproducts = (call('HLEN', M) + dead) * FAILED_JOB_BYTES + 2 * rate
    return used < 2 * limit and (is_small or replaces_finished_jobs(live, limit) or excess - byproducts < limit / 4)
  end

  return { server_memory = server_memory, update = update, has_room = has_room }
end

local function job_events()
  return floor((s.pushed + s.acked + s.failed + s.died + s.redriven + s.purged) / CHECK_EVERY)
end

local events_before, is_at_maxmemory = job_events(), full

-- Returns whether the run with this letter, whose arguments begin at `at`, may add no jobs. Reading the server's memory
-- takes as long as a small push, so not every push does. A refused push is not counted, so the next one checks too.
local function is_refused(letter, at)
  local is_due = is_at_maxmemory or letter == 'Y' or s.pushed % CHECK_EVERY + ARGV[at] >= CHECK_EVERY
    or #(ARGV[at + 2] or '') > 8192
  return is_due and not need('reserve').has_room(letter == 'Q', is_at_maxmemory)
end

local function update_reservation()
  if job_events() ~= events_before then need('reserve').update() end
end
