"""Uses a node through the package `client`, which openapi-python-client has generated.

Usage: generated_client.py HOST:PORT
"""

import sys
from http import HTTPStatus
from io import BytesIO
from typing import TypeVar

from client import Client, models
from client.api.cache import cache_delete, cache_get, cache_get_json, cache_incr, cache_mget, cache_set
from client.api.lock import lock_acquire, lock_acquire_all, lock_release, lock_renew, lock_show
from client.api.queue import queue_ack, queue_nack, queue_pop, queue_push, queue_push_batch, queue_stats
from client.types import File

T = TypeVar("T")


def expect(kind: type[T], answer: object) -> T:
    """The answer, which must have been parsed to this model."""
    assert isinstance(answer, kind), answer
    return answer


def body(data: bytes) -> File:
    """A payload or a value."""
    return File(payload=BytesIO(data))


def locks(client: Client) -> None:
    """Takes a lock, is refused a second time, renews and releases it."""
    name = "deploy/prod"
    grant = expect(models.LockGrant, lock_acquire.sync(name, client=client, ttl="1m", wait="20s"))
    refused = expect(models.Problem, lock_acquire.sync(name, client=client, owner="other"))
    assert (refused.status, refused.code) == (HTTPStatus.LOCKED, "would_block")
    assert expect(models.Lock, lock_show.sync(name, client=client)).holders[0].token == grant.token
    expect(models.LockRenewal, lock_renew.sync(name, client=client, token=grant.token))
    assert expect(models.LockRelease, lock_release.sync(name, client=client, token=grant.token)).released
    both = expect(models.LockGrantList, lock_acquire_all.sync(client=client, names=["a", "b"]))
    assert [one.name for one in both.items] == ["a", "b"]


def queues(client: Client) -> None:
    """Pushes jobs, one and a batch; fails one, and acknowledges all."""
    pushed = queue_push.sync("mails", client=client, body=body(b"hello"), priority=9, header=["to=ann"])
    assert expect(models.QueuePush, pushed).status == "created"
    batch = models.QueuePushBatchBody.from_dict({"jobs": [{"payload_base64": "AP8=", "id": "binary"}]})
    expect(models.QueuePushList, queue_push_batch.sync("mails", client=client, body=batch))
    [job] = expect(models.QueueJobList, queue_pop.sync("mails", client=client, wait="20s")).items
    assert (job.payload, job.headers["to"]) == ("hello", "ann")
    expect(models.QueueReceiptList, queue_nack.sync("mails", client=client, receipt=[job.receipt], delay="0"))
    jobs = expect(models.QueueJobList, queue_pop.sync("mails", client=client, max_=5)).items
    assert (jobs[0].attempt, jobs[1].payload_base64) == (2, "AP8=")
    receipts = models.QueueAckBody(receipt=[job.receipt for job in jobs])
    acked = expect(models.QueueReceiptList, queue_ack.sync("mails", client=client, body=receipts))
    assert [one.result for one in acked.items] == ["done", "done"]
    assert expect(models.QueueStats, queue_stats.sync("mails", client=client)).totals.acked == len(jobs)


def cache(client: Client) -> None:
    """Sets a key, reads it in both ways, changes it on a condition, and counts below zero."""
    key, value = "user/1", b"\xff\x00"
    first = expect(models.CacheSet, cache_set.sync(key, client=client, body=body(value), tag=["users"]))
    assert expect(File, cache_get.sync(key, client=client)).payload.read() == value
    etag = f'"{first.version}"'
    assert cache_get.sync_detailed(key, client=client, if_none_match=etag).status_code == HTTPStatus.NOT_MODIFIED
    expect(models.CacheSet, cache_set.sync(key, client=client, body=body(b"ada"), if_match=etag))
    late = expect(models.Problem, cache_set.sync(key, client=client, body=body(b"bob"), if_match=etag))
    assert late.code == "condition_unmet"
    assert expect(models.CacheValue, cache_get_json.sync(key, client=client)).value == "ada"
    several = expect(models.CacheValueList, cache_mget.sync(client=client, keys=[key, "nobody"]))
    assert [one.value for one in several.items] == ["ada", None]
    assert expect(models.CacheSum, cache_incr.sync("stock", client=client, by=-1)).number == "-1"
    assert expect(models.CacheDeletion, cache_delete.sync(key, client=client)).result == "deleted"


for part in (locks, queues, cache):
    part(Client(f"http://{sys.argv[1]}", raise_on_unexpected_status=True))
    sys.stdout.write(f"{part.__name__}\n")
