-- ZSET of the queues of this partition.
local NAMES = slot .. 'names'
-- HASH of the running backups: id -> pushed by6, end6. Each wants the finished jobs that were pushed by that time.
local BACKUPS = slot .. 'backups'

