"""Takes a lock, and works under it: python examples/python/lock.py 127.0.0.1:8001"""

import sys
import time

from dsync_client import Client

client = Client(sys.argv[1:] or "127.0.0.1:8001")

# The lease is renewed in the background. If this process dies, the lock is free after 10 s.
with client.lock("deploy/prod", ttl=10, wait=20, note="release 4.2") as lock:
    print(f"deploy/prod is ours; our fencing token is {lock.token}")
    for step in (1, 2, 3):
        lock.check()  # raises LockLost after an outage that was longer than the lease
        print(f"step {step}")
        time.sleep(0.3)
print("done")
