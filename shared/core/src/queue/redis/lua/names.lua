-- ZSET of the queues of this partition.
local NAMES = slot .. 'names'

