-- A command that is carried out alone, and once.

parts.single = is_rare and function()
  -- The answer to a single command: a number. If dead letters are left to move, the call ends, and says with the number
  -- where the next one goes on.
  local function answer_of(count, rest)
    if not rest then return count end
    local through, left = unpackb('>I4I4', rest)
    if left == 0 then return count end
    work = WORK_MAX
    return { count, through, left }
  end

  local function single(letter, at)
    work = work + MOVED
    local once = keys and need('once')
    local name = once and once.names()[1]
    local known = once and once.known({ name, name .. '+' })
    if known and known[name] then
      local count = tonumber(known[name])
      local rest = (letter == 'D' or letter == 'X') and known[name .. '+']
      return answer_of(count, rest), at - 1 + passed
    end
    local count, after, rest = (need('set')[letter] or need('options')[letter] or need('memory')[letter])(at)
    if once then once.keep({ name, integer(count), rest and name .. '+', rest }) end
    return answer_of(count, rest), after
  end

  return { run = single }
end
