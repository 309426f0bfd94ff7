"""Pushes a few jobs, and works on them: python examples/python/jobs.py 127.0.0.1:9001"""

import sys

from dsync_client import Client, Job, Reject


def send(job: Job) -> None:
    """If it returns, the job is done. After an exception it is tried again, unless that is `Reject`."""
    address = job.json()["to"]
    if "@" not in address:
        raise Reject(f"{address} is no address")
    print(f"sent to {address}")


invitations = Client(sys.argv[1:] or "127.0.0.1:9001").queue("invitations")
for to in ("ann@example.org", "bob@example.org", "nobody"):
    invitations.push({"to": to}, max_attempts=3)

# Without `drain` it would wait for more.
invitations.work(send, drain=True)
print(f"dead letters: {invitations.stats()['dead']}")
