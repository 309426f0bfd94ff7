-- Commands that are carried out once: what was answered lately, by key, in slices of time.

-- Of the run that comes next: its keys, key16 items4 each, and how many arguments it has.
local keys, passed
-- Its answers are filed under the slice of so many ms from now, which keeps them for that much longer.
local extension

parts.once = function()
  local slice = floor(now / SLICE_MS)

  -- The keys of the run, and their numbers of items.
  local function names_of()
    local names, items = {}, {}
    for at = 1, #keys, 20 do
      names[#names + 1] = sub(keys, at, at + 15)
      items[#items + 1] = unpackb('>I4', keys, at + 16)
    end
    keys = nil
    return names, items
  end

  -- The answers that are known, by key. Those to pops have their jobs in them: they are asked for one by one.
  local function known(names)
    local found = {}
    for number = slice - 1, floor((now + extension) / SLICE_MS) do
      local answers = fetch('HMGET', base .. 'a' .. integer(number), names)
      for n, name in ipairs(names) do found[name] = answers[n] or found[name] end
    end
    return found
  end

  -- Remembers answers: key, answer, …
  local function keep(answers)
    if #answers == 0 then return end
    local number = floor((now + extension) / SLICE_MS)
    local this = base .. 'a' .. integer(number)
    many('HSET', this, answers)
    if call('PTTL', this) < 0 then call('PEXPIRE', this, integer((number + 2) * SLICE_MS - now + SPARE_MS)) end
  end

  -- Unlinks the slices that are over. Redis expires them later, for it would be held up by a large one.
  local function forget()
    local over = { base .. 'a' .. integer(slice - 2), base .. 'a' .. integer(slice - 3) }
    if call('EXISTS', unpack(over)) > 0 then call('UNLINK', unpack(over)) end
  end

  return { names = names_of, known = known, keep = keep, forget = forget }
end
