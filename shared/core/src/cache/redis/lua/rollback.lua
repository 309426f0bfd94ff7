-- Goes before the script of commands. The last argument is the highest version that this run of the server has
-- told the caller. If its counter is lower now, older data has taken the place of the store in a running server
-- (DEBUG RELOAD, SWAPDB). Without its view, all nodes treat it as a store that has lost writes.
do
  local told, state = tonumber(table.remove(ARGV)), string.sub(KEYS[1], 1, -2) .. 'state'
  if told > 0 then
    if (tonumber(redis.call('HGET', state, 'version')) or told) < told then
      redis.call('HDEL', state, 'view', 'epoch', 'members', 'serving')
      return redis.error_reply('ROLLEDBACK its versions went back')
    end
  end
end
