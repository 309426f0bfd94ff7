-- ZSET of the queues of this partition.
local NAMES = slot .. (fenced and 'names' or 'queues')

