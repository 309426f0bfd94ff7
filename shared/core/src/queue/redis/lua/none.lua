-- Most partitions have no queues. A list of all queues asks each of them: that is answered before anything else
-- is made.
if ARGV[2] == 'Q' and redis.call('EXISTS', NAMES) == 0 then return { 0, { 0, {}, '' } } end

