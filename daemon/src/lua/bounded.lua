-- Replaces the standard functions that could run long in C, where the hook cannot stop them.
-- The replacements loop in Lua, or call Rust functions that check the deadline themselves.

local native = ...
local error, getmetatable, next, rawget, rawset = error, getmetatable, next, rawget, rawset
local select, tonumber, type, unpack = select, tonumber, type, unpack
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local gsub, sub = native.string.gsub, string.sub
local find_next = native.internal.find_next

-- The number of elements that one call of the original `concat` may join.
local CONCAT_STEP = 512
-- Lua converts indexes to C ints, and its arithmetic on them must not overflow.
local INDEX_MAX = 2 ^ 31 - 2

local function bad_argument(position, name, expected, value)
  local text = "bad argument #%d to '%s' (%s expected, got %s)"
  error(text:format(position, name, expected, type(value)))
end

local function expect(expected, value, position, name)
  if type(value) ~= expected then
    bad_argument(position, name, expected, value)
  end
end

local function to_text(value, position, name)
  if type(value) ~= "number" then
    expect("string", value, position, name)
    return value
  end
  return value .. ""
end

local function to_index(value, position, name)
  local number = tonumber(value) or bad_argument(position, name, "number", value)
  if number >= 0 and number <= INDEX_MAX then
    return number - number % 1
  elseif number < 0 and number >= -INDEX_MAX then
    return number + -number % 1
  end
  error(("bad argument #%d to '%s' (index out of range)"):format(position, name))
end

local base = {}

function base.unpack(list, first, last)
  if first == nil and last == nil then
    return unpack(list)
  end
  expect("table", list, 1, "unpack")
  first, last = to_index(first or 1, 2, "unpack"), to_index(last or #list, 3, "unpack")
  if last - first > INDEX_MAX then
    error("too many results to unpack")
  end
  return unpack(list, first, last)
end

local tables = { getn = table.getn, setn = table.setn }

function tables.concat(list, separator, first, last)
  if first == nil and last == nil and (type(list) ~= "table" or #list <= CONCAT_STEP) then
    return concat(list, separator)
  end
  expect("table", list, 1, "concat")
  first, last = to_index(first or 1, 3, "concat"), to_index(last or #list, 4, "concat")
  local parts = {}
  for from = first, last, CONCAT_STEP do
    local to = from + CONCAT_STEP - 1
    parts[#parts + 1] = concat(list, separator, from, to < last and to or last)
  end
  return concat(parts, separator)
end

-- Moves the elements from `first` to `last` down by one place, or up if `step` is -1.
local function shift(list, first, last, step)
  if getmetatable(list) == nil then
    for index = first, last, step do
      list[index - step] = list[index]
    end
  else
    for index = first, last, step do
      rawset(list, index - step, rawget(list, index))
    end
  end
end

function tables.insert(list, ...)
  if select("#", ...) ~= 2 then
    return insert(list, ...)
  end
  expect("table", list, 1, "insert")
  local position, value = ...
  position = to_index(position, 2, "insert")
  shift(list, #list, position, -1)
  rawset(list, position, value)
end

function tables.remove(list, position)
  if position == nil then
    return remove(list)
  end
  expect("table", list, 1, "remove")
  position = to_index(position, 2, "remove")
  local length = #list
  if position >= 1 and position <= length then
    local value = rawget(list, position)
    shift(list, position + 1, length, 1)
    rawset(list, length, nil)
    return value
  end
end

local function less(left, right)
  return left < right
end

function tables.sort(list, compare)
  if compare == nil then
    return sort(list, less)
  end
  expect("function", compare, 2, "sort")
  -- The hook runs only in Lua code, and `compare` may be a C function.
  return sort(list, function(left, right)
    return (compare(left, right))
  end)
end

function tables.maxn(list)
  expect("table", list, 1, "maxn")
  local largest = 0
  for key in next, list do
    if type(key) == "number" and key > largest then
      largest = key
    end
  end
  return largest
end

function tables.foreach(list, visit)
  expect("table", list, 1, "foreach")
  for key, value in next, list do
    local result = visit(key, value)
    if result ~= nil then
      return result
    end
  end
end

function tables.foreachi(list, visit)
  expect("table", list, 1, "foreachi")
  for index = 1, #list do
    local result = visit(index, rawget(list, index))
    if result ~= nil then
      return result
    end
  end
end

local strings = native.string
for _, name in ipairs({ "byte", "char", "format", "len", "lower", "reverse", "sub", "upper" }) do
  strings[name] = string[name]
end

function strings.gmatch(text, pattern)
  text, pattern = to_text(text, 1, "gmatch"), to_text(pattern, 2, "gmatch")
  local offset = 0
  local function advance(start, stop, ...)
    if start then
      offset = stop > start and stop or stop + 1
      return ...
    end
  end
  return function()
    return advance(find_next(text, pattern, offset, false))
  end
end
strings.gfind = strings.gmatch

-- Callbacks are called from here, so that Rust never calls back into a script.
function strings.gsub(text, pattern, replacement, limit)
  local kind = type(replacement)
  if kind ~= "function" and kind ~= "table" then
    return gsub(text, pattern, replacement, limit)
  end
  text, pattern = to_text(text, 1, "gsub"), to_text(pattern, 2, "gsub")
  limit = to_index(limit or #text + 1, 4, "gsub")
  if sub(pattern, 1, 1) == "^" and limit > 1 then
    limit = 1
  end
  local function look_up(start, stop, ...)
    if start and kind == "table" then
      return start, stop, replacement[(...)]
    elseif start then
      return start, stop, (replacement(...))
    end
  end
  local parts, count, offset, copied = {}, 0, 0, 0
  while count < limit do
    local start, stop, value = look_up(find_next(text, pattern, offset, true))
    if not start then
      break
    elseif value then
      if type(value) ~= "string" and type(value) ~= "number" then
        error("invalid replacement value (a " .. type(value) .. ")")
      end
      parts[#parts + 1] = sub(text, copied + 1, start) .. value
      copied = stop
    end
    count, offset = count + 1, stop > start and stop or stop + 1
  end
  parts[#parts + 1] = sub(text, copied + 1)
  return tables.concat(parts), count
end

native.base, native.table = base, tables
