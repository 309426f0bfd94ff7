-- Fences, views and signs of life; and the way through a call.

local FORGET_MS = 60000

-- Versions that are passed over: they may have been given out, and be lost.
local function pass_over(skip)
  if skip == '0' then return end
  local version = tonumber(call('HGET', S, 'version')) or 0
  call('HSET', S, 'version', integer(version + tonumber(skip)))
end

-- F, "<partition> <node>", epoch, generation, versions passed over
local function fence()
  if call('HGET', S, 'serving') ~= ARGV[3] then return 0 end
  local first = (tonumber(call('HGET', base .. 'f', ARGV[2])) or 0)
  small()
  if tonumber(ARGV[4]) + 1 > first then
    call('HSET', base .. 'f', ARGV[2], integer(tonumber(ARGV[4]) + 1))
    pass_over(ARGV[5])
  end
  return 1
end

-- R, epoch, the next one, view, names of its members
local function replace()
  local epoch = call('HGET', S, 'epoch') or '0'
  if epoch ~= ARGV[2] or tonumber(ARGV[3]) <= tonumber(epoch) then return 0 end
  small()
  call('HSET', S, 'epoch', ARGV[3], 'view', ARGV[4], 'members', ARGV[5])
  return 1
end

-- T, epoch, versions passed over
local function take_over()
  if (call('HGET', S, 'epoch') or '0') ~= ARGV[2] then return 0 end
  local serving = tonumber(call('HGET', S, 'serving')) or 0
  if tonumber(ARGV[2]) > serving then
    small()
    call('HSET', S, 'serving', ARGV[2])
    call('DEL', base .. 'f')
    pass_over(ARGV[3])
    -- Changes may be lost that had ended a load.
    if ARGV[3] ~= '0' then call('HSET', S, 'floor', call('HGET', S, 'version') or '0') end
  end
  return 1
end

-- L, node, count, member, whether it leaves
local function live()
  local node, member = ARGV[2], ARGV[4]
  -- Who asks knows its own sign: what stood there tells of another process of its name.
  local before = call('HGET', B, node)
  small()
  if ARGV[5] == '' then
    call('HSET', B, node, integer(now) .. ' ' .. ARGV[3] .. ' ' .. member)
  elseif match(call('HGET', B, node) or '', '^%d+ %d+ (.*)$') == member then
    call('HDEL', B, node)
  end
  local members = call('HGET', S, 'members') or ''
  local beats, all = {}, call('HGETALL', B)
  for at = 1, #all, 2 do
    local since, count, of = match(all[at] == node and before or all[at + 1], '^(%d+) (%d+) (.*)$')
    if now - tonumber(since) > FORGET_MS and not find(members, '\n' .. all[at] .. '\n', 1, true) then
      call('HDEL', B, all[at])
    else
      beats[#beats + 1] = count
      beats[#beats + 1] = of
    end
  end
  sweep(SWEEP_MANY)
  sweep_marks()
  count_earlier()
  local news = { known().version, call('HGETALL', base .. 'r'), all, call('ZCARD', X), expired + (call('HGET', S, 'expired') or 0) }
  return { call('HGET', S, 'view') or '', call('HGET', S, 'serving') or '0', beats, news }
end

local commands = {
  F = fence, R = replace, T = take_over, L = live, E = evict, P = set_policy, C = claim, N = renew_load,
  V = invalidating, X = clear_fence, B = begin_removal, D = end_removal, K = function() return 1 end
}
return settle(commands[ARGV[1]]())
