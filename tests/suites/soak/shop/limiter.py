"""A rate limiter in Lua."""

import time

from django_redis import get_redis_connection

from shop.journal import record

# The three hosts make 15 calls in a window.
WINDOW_SECONDS, LIMIT, PERIOD_SECONDS = 10, 10, 2
SCRIPT = """
-- This hash has no time to live, so no counter is evicted from its database.
redis.call('HINCRBY', KEYS[2], 'requests', 1)
local count = tonumber(redis.call('GET', KEYS[1]) or 0)
if count >= tonumber(ARGV[1]) then return 0 end
redis.call('SET', KEYS[1], count + 1, 'EX', 600)
return count + 1
"""


def limit_rate() -> None:
    # All hosts call at the same moment, so that a script that is not atomic returns a count twice.
    time.sleep(-time.time() % PERIOD_SECONDS)
    window = int(time.time() // WINDOW_SECONDS)
    script = get_redis_connection("queues").register_script(SCRIPT)
    count = script(keys=[f"window-{window}", "statistics"], args=[LIMIT])
    record("admission" if count else "refusal", window=window, count=count, limit=LIMIT)
