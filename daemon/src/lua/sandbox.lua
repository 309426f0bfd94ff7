-- Builds the read-only environment of scripts, and keeps them from catching a stop.

local native, null, packed_marker = ...
local internal = native.internal
local collectgarbage, error, pcall, xpcall = collectgarbage, error, pcall, xpcall
local rawget, rawset, select, setmetatable = rawget, rawset, select, setmetatable
local tostring, type = tostring, type
local create, resume, sub = coroutine.create, coroutine.resume, string.sub
local find, insert = string.find, native.table.insert

local READ_ONLY = "Attempt to modify a readonly table"

-- Lua 5.1 has no read-only tables, so scripts get empty proxies. The functions that ignore
-- metatables refuse these.
local is_proxy = {}

local function refuse_write()
  error(READ_ONLY, 2)
end

local function proxy(contents, visible_metatable)
  local metatable = { __index = contents, __newindex = refuse_write }
  metatable.__metatable = visible_metatable or false
  local result = setmetatable({}, metatable)
  is_proxy[result] = true
  return result
end

local function unless_proxy(target)
  if is_proxy[target] then
    error(READ_ONLY, 0)
  end
  return target
end

-- Returns a caught error as the script should see it, or raises it again if it is a stop.
local function inspect(problem, line)
  internal.check()
  if type(problem) == "userdata" then
    problem = internal.unwrap_error(problem)
  end
  if type(problem) ~= "string" then
    return problem
  end
  -- Lua 5.1 reports its exhausted resources only by these messages.
  if problem == "not enough memory" then
    internal.out_of_memory()
  elseif sub(problem, -14) == "stack overflow" or problem == "error in error handling" then
    internal.out_of_stack()
  end
  -- A line in a built-in function means nothing to the script's author.
  local _, prefix = find(sub(problem, 1, 16), "^builtin:%d+: ")
  if prefix then
    return (line and "user_script:" .. line .. ": " or "") .. sub(problem, prefix + 1)
  end
  return problem
end

local function after_resume(succeeded, ...)
  if succeeded then
    return true, ...
  end
  return false, inspect((...))
end

local function after_pcall(succeeded, ...)
  if succeeded then
    return true, ...
  end
  local problem = inspect((...))
  -- Redis' pcall returns the text of a command's error.
  local text = type(problem) == "table" and rawget(problem, "err")
  return false, type(text) == "string" and text or problem
end

-- The handler runs after unwinding, because Lua would run it without the hook if the hook raised
-- the error. Without the debug library, a script cannot tell the difference.
local function after_xpcall(handler, succeeded, ...)
  if succeeded then
    return true, ...
  end
  local _, result = after_resume(pcall(handler, inspect((...))))
  return false, result
end

local function after_wrapped(succeeded, ...)
  if succeeded then
    return ...
  end
  error(inspect((...)), 0)
end

local function checked_resume(...)
  -- Each coroutine counts instructions from zero, so short ones never reach the hook.
  internal.check()
  return resume(...)
end

local globals = { unpack = native.base.unpack }
for name in ([[
  _VERSION assert error gcinfo getmetatable ipairs next pairs rawequal rawget select tonumber
  tostring type
]]):gmatch("%S+") do
  globals[name] = _G[name]
end

function globals.pcall(...)
  return after_pcall(pcall(...))
end

function globals.xpcall(body, handler)
  return after_xpcall(handler, pcall(body))
end

function globals.rawset(target, ...)
  return rawset(unless_proxy(target), ...)
end

function globals.setmetatable(target, ...)
  return setmetatable(unless_proxy(target), ...)
end

-- The collector's settings would outlast the run, and a full collection cannot be interrupted.
function globals.collectgarbage(option)
  if option == "count" then
    return collectgarbage("count")
  end
  return option == "step" or 0
end

function native.table.insert(target, ...)
  if is_proxy[target] then
    error(READ_ONLY, 0)
  end
  return insert(target, ...)
end

native.coroutine = {
  create = create,
  running = coroutine.running,
  status = coroutine.status,
  yield = coroutine.yield,
  resume = function(...)
    return after_resume(checked_resume(...))
  end,
  wrap = function(body)
    local thread = create(body)
    return function(...)
      return after_wrapped(checked_resume(thread, ...))
    end
  end,
}

for name, value in pairs(math) do
  native.math[name] = native.math[name] or value
end

native.cjson.null = null
function native.cjson.new()
  return globals.cjson
end

local redis = native.redis
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA = 0, 1, 2, 2
redis.REPL_ALL = 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.0.15", 0x07000f

for name in ("bit cjson cmsgpack coroutine math redis string struct table"):gmatch("%S+") do
  globals[name] = proxy(native[name])
end
globals.server = globals.redis

local environment = proxy(globals, proxy({}))
globals._G = environment
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

local string_metatable = getmetatable("")
string_metatable.__index = native.string
string_metatable.__metatable = proxy({ __index = globals.string })

-- The Rust function that reaches the host of the current run.
local ask_host

-- Passes words to Rust in a table, because mlua cannot take 8 000 arguments.
local function packing(request)
  return function(...)
    return ask_host(packed_marker, request, { ... }, select("#", ...))
  end
end

local packed_call = packing(1)
redis.pcall, redis.acl_check_cmd = packing(2), packing(3)

local error_line

local function record_line(problem)
  error_line = native.record_line()
  return problem
end

local function run(script, keys, arguments, unpacks, host)
  -- A tail call to a Lua function hides the script's line, so pack only where it may be needed.
  ask_host, redis.call = host, unpacks and packed_call or host
  globals.KEYS, globals.ARGV, error_line = keys, arguments, nil
  local succeeded, result = xpcall(script, record_line)
  if succeeded then
    return true, result
  end
  result = inspect(result, error_line)
  return false, type(result) == "table" and result or tostring(result)
end

return environment, globals, run
