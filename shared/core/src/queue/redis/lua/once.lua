-- Commands that are carried out once: what was answered lately, by key, in slices of time.

-- Of the run that comes next: its keys, key16 items4 each, and how many arguments it has.
local keys, passed

parts.once = function()
  local slice = floor(now / SLICE_MS)
  local this, last = base .. 'a' .. integer(slice), base .. 'a' .. integer(slice - 1)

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
    local now_ones, old_ones = fetch('HMGET', this, names), fetch('HMGET', last, names)
    for n, name in ipairs(names) do found[name] = now_ones[n] or old_ones[n] or nil end
    return found
  end

  -- Remembers answers: key, answer, …
  local function keep(answers)
    if #answers == 0 then return end
    many('HSET', this, answers)
    if call('PTTL', this) < 0 then call('PEXPIRE', this, integer((slice + 2) * SLICE_MS - now + SPARE_MS)) end
  end

  -- Unlinks the slices that are over. Redis expires them later, for it would be held up by a large one.
  local function forget()
    local over = { base .. 'a' .. integer(slice - 2), base .. 'a' .. integer(slice - 3) }
    if call('EXISTS', unpack(over)) > 0 then call('UNLINK', unpack(over)) end
  end

  return { names = names_of, known = known, keep = keep, forget = forget }
end
