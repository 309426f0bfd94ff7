-- Runs one feature through wrk, and prints operations per second. clients.py sets the variables.
-- Usage: wrk --threads 1 --script http.lua URL -- FEATURE SECONDS, or -- hold COUNT for that many leases of ten locks.

local ffi = require("ffi")
ffi.cdef([[
  typedef struct { long seconds, nanoseconds; } timespec;
  int clock_gettime(int clock, timespec *time);
  int getpid(void);
  int kill(int pid, int signal);
]])
local CLOCK_MONOTONIC, SIGINT = 1, 2
-- The time for the handshakes, counted from the first response.
local WARMUP_SECONDS = 0.15

local key, queue, value = os.getenv("BENCH_KEY"), os.getenv("BENCH_QUEUE"), os.getenv("BENCH_VALUE")
local feature, limit, worker, start
local serial, completed, time = 0, 0, ffi.new("timespec")
-- The later requests of operations that have begun. wrk has no state for a connection, so any connection sends them.
local pending = {}

local function now()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, time)
  return tonumber(time.seconds) + tonumber(time.nanoseconds) / 1e9
end

local function post(path, body)
  return wrk.format("POST", "/v1/" .. path, nil, body or "")
end

local function acquire()
  serial = serial + 1
  return post("lock/acquire/" .. key .. serial .. "?ttl=1h")
end

local function hold()
  local names = {}
  for at = 1, 10 do
    serial = serial + 1
    names[at] = '"' .. key .. serial .. '"'
  end
  return post("lock/acquire?ttl=1h", '{"names": [' .. table.concat(names, ",") .. "]}")
end

local function push()
  return post("queue/push/" .. queue, value)
end

-- The first request of each feature.
local first = {
  lock = acquire,
  hold = hold,
  push = push,
  job = push,
  get = function() return wrk.format("GET", "/v1/cache/key/" .. key) end,
  set = function() return wrk.format("PUT", "/v1/cache/key/" .. key, nil, value) end,
}

-- Returns the request that continues an operation, if there is one.
local function continuation(body)
  if feature == "get" then
    assert(body == value, "the value differs")
  elseif feature == "lock" and body:find('"LockGrant"') then
    return post("lock/release/" .. body:match('"name":%s*"(.-)"') .. "?token=" .. body:match('"token":%s*"(.-)"'))
  elseif body:find('"QueueJobList"') then
    return post("queue/ack/" .. queue, '{"receipt": ["' .. body:match('"receipt":%s*"(.-)"') .. '"]}')
  elseif body:find('"QueueReceiptList"') then
    assert(body:find('"result":%s*"done"'), body)
  elseif feature == "lock" then
    assert(body:find('"released":%s*true'), body)
  elseif feature == "job" then
    return post("queue/pop/" .. queue)
  end
end

local function complete()
  start = start or now() + WARMUP_SECONDS
  local elapsed = now() - start
  if elapsed < 0 and feature ~= "hold" then return end
  completed = completed + 1
  if not result and (feature == "hold" and completed or elapsed) >= limit then
    -- It is global, because `done` runs in another Lua state.
    result = completed / elapsed
    -- The duration of wrk is in whole seconds, and includes the handshakes.
    ffi.C.kill(ffi.C.getpid(), SIGINT)
  end
end

function setup(thread)
  worker = thread
end

function init(arguments)
  feature, limit = arguments[1], tonumber(arguments[2])
  wrk.headers.Authorization = "Bearer " .. os.getenv("DSCTL_TOKEN")
end

function request()
  return table.remove(pending) or first[feature]()
end

function response(status, _, body)
  assert(status < 300, body)
  local following = continuation(body)
  if following then
    table.insert(pending, following)
  else
    complete()
  end
end

function done(summary)
  for kind, count in pairs(summary.errors) do
    assert(count == 0, "errors of the kind " .. kind)
  end
  print((assert(worker:get("result"), "too few responses")))
end
