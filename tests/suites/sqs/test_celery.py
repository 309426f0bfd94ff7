"""A real worker of Celery, where dsync differs from SQS or an error would end it."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from driver import Shop
from manual import create_queue


@pytest.fixture
def shop(nodes: list[str], name: str, tmp_path: Path) -> Iterator[Shop]:
    shop = Shop(nodes[0], name, tmp_path)
    yield shop
    shop.close()


def count(sqs: Any, url: str, ending: str = "") -> int:
    name = f"ApproximateNumberOfMessages{ending}"
    return int(sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name])


@pytest.mark.parametrize("ending", ["killed", "rejected", "failed"])
def test_a_task_that_fails_after_its_visibility_timeout_does_not_end_the_worker(shop: Shop, sqs: Any, ending: str) -> None:
    url = sqs.create_queue(QueueName=shop.queue, Attributes={"VisibilityTimeout": "1"})["QueueUrl"]
    backoff = {"backoff_policy": {1: 1}, "backoff_tasks": ["slow"]} if ending == "failed" else {}
    shop.configure({"predefined_queues": {shop.queue: {"url": url, **backoff}}})
    shop.keep_failed_tasks()
    shop.start_worker()

    shop.begin("waiting", ending)
    shop.wait_until(lambda: count(sqs, url) == 1)
    shop.end("waiting")
    shop.wait_for("waiting again")

    for label in ("taken", "deleted"):
        shop.begin(label, ending)
        (other,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20, VisibilityTimeout=600)["Messages"]
        if label == "deleted":
            sqs.delete_message(QueueUrl=url, ReceiptHandle=other["ReceiptHandle"])
        shop.end(label)
        shop.still_works(f"after {label}")
    assert {note for note in shop.notes() if note.endswith("again")} == {"waiting again"}


def test_a_task_that_keeps_failing_becomes_a_dead_letter_of_its_own_queue(shop: Shop, sqs: Any, url: str) -> None:
    target = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    shop.queue += "-source"
    policy = json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": 2})
    shop.configure({"visibility_timeout": 1, "sqs-creation-attributes": {"RedrivePolicy": policy}})
    shop.keep_failed_tasks()
    shop.send("fail")
    shop.start_worker()
    shop.wait_until(lambda: shop.by_http("stats")["dead"] == 1)
    shop.still_works("after")
    assert count(sqs, url) == 0


def test_a_worker_takes_groups_in_order_and_outlasts_its_queue(shop: Shop, sqs: Any) -> None:
    shop.configure({"queue_tags": {"team": "shop"}, "fetch_message_attributes": ["All"]})
    for label in ("a1", "a2", "b1"):
        shop.send("note", label, MessageGroupId=label[0])
    shop.start_worker()
    shop.begin("slow", "done")
    assert shop.notes() == ["a1", "a2", "b1", "slow begun"]
    sqs.delete_queue(QueueUrl=shop.queue)
    shop.end("slow")
    shop.still_works("after")


def test_a_retry_in_a_full_queue_is_kept_by_a_redrive_policy(shop: Shop) -> None:
    shop.configure({"visibility_timeout": 1, "sqs-creation-attributes": {"RedrivePolicy": '{"maxReceiveCount": 1000}'}})
    shop.start_worker()
    shop.begin("slow", "retried")
    shop.by_http("limit", "max_jobs=1", b"")
    shop.end("slow")
    shop.wait_for("slow again")
    assert shop.by_http("stats")["totals"]["refused"] == 1


def start_with_short_lease(shop: Shop) -> None:
    """Starts the worker with a lease that lets a task return soon if the worker leaves it in the queue."""
    shop.by_http("defaults", "lease=3s", b"")
    shop.start_worker()


def test_a_failing_task_runs_as_often_as_its_own_settings_say(shop: Shop) -> None:
    create_queue(shop.node, shop.queue)
    start_with_short_lease(shop)
    shop.send("always_fails", link_error=shop.signature("note", "callback"))
    shop.wait_for("callback")
    shop.wait_until_empty()
    assert shop.notes() == ["failing"] * 3 + ["callback"]


@pytest.mark.parametrize("creator", ["dsctl", "celery"])
def test_a_task_that_the_worker_does_not_know_becomes_a_dead_letter(shop: Shop, creator: str) -> None:
    if creator == "dsctl":
        create_queue(shop.node, shop.queue)
    shop.send("of_the_next_release")
    shop.by_http("defaults", "lease=1s", b"")
    shop.start_worker()
    shop.wait_until_empty()
    assert shop.by_http("stats")["dead"] == 1


def test_a_busy_worker_leaves_the_next_task_in_the_queue(shop: Shop) -> None:
    shop.send("slow", "first", "done")
    shop.send("note", "second")
    shop.start_worker(as_printed=True)
    shop.wait_for("first begun")
    assert shop.by_http("stats")["ready"] == 1
    shop.end("first")
    shop.wait_for("second")


def test_only_tasks_get_a_long_lease_in_a_queue_that_has_none(shop: Shop, sqs: Any) -> None:
    shop.by_http("limit", "max_jobs=10", b"")
    shop.send("note", "task")
    sqs.send_message(QueueUrl=shop.queue, MessageBody="no task")
    for _ in range(2):
        sqs.receive_message(QueueUrl=shop.queue)
    short, long = sorted(job["expires_in_ms"] for job in shop.by_http("peek", "state=leased")["items"])
    assert short <= 30_000 < 29 * 60_000 < long


def test_a_rejected_task_runs_once_in_a_queue_without_max_attempts(shop: Shop) -> None:
    start_with_short_lease(shop)
    shop.send("rejects")
    shop.wait_until(lambda: len(shop.notes()) > 1 or shop.by_http("stats")["totals"]["acked"])
    assert shop.notes() == ["rejecting"]
    shop.wait_until_empty()


def test_a_task_that_hits_its_hard_time_limit_runs_once(shop: Shop) -> None:
    create_queue(shop.node, shop.queue)
    shop.start_worker()
    shop.send("slow", "stuck", "done", time_limit=1)
    shop.wait_until_empty()
    shop.still_works("after")
    assert shop.notes() == ["stuck begun", "after"]


def test_the_recipe_survives_a_killed_process(shop: Shop) -> None:
    create_queue(shop.node, shop.queue)
    shop.start_worker(as_printed=True)
    shop.begin("crash", "killed")
    shop.end("crash")
    shop.wait_for("crash again")


def refuse_the_follow_up(shop: Shop, ending: str) -> None:
    """Runs a chain whose first task finds the queue at its `--max-jobs` when it sends its retry or the next task."""
    (shop.signature("slow", "slow", ending) | shop.signature("note", "next")).delay()
    shop.wait_for("slow begun")
    shop.by_http("limit", "max_jobs=1", b"")
    shop.end("slow")
    shop.wait_until(lambda: shop.by_http("stats")["totals"]["refused"])
    shop.by_http("limit", "max_jobs=10", b"")
    shop.wait_until_empty()


@pytest.mark.parametrize("ending", ["done", "retried"])
def test_a_chain_that_meets_max_jobs_becomes_a_dead_letter_and_can_be_redriven(shop: Shop, ending: str) -> None:
    # With `--max-attempts`, Celery itself would keep the task whose retry is refused.
    shop.by_http("defaults", "lease=30m", b"")
    shop.start_worker()
    refuse_the_follow_up(shop, ending)
    assert shop.by_http("stats")["dead"] == 1
    shop.redrive()
    shop.wait_for("next")
    shop.wait_until_empty()
    assert shop.notes() == ["slow begun", "slow again", "next"]
    assert shop.by_http("stats")["dead"] == 0


@pytest.mark.parametrize("ending", ["done", "retried"])
def test_the_earlier_recipe_keeps_a_chain_at_max_jobs(shop: Shop, ending: str) -> None:
    shop.use_earlier_recipe()
    start_with_short_lease(shop)
    refuse_the_follow_up(shop, ending)
    assert shop.notes() == ["slow begun", "slow again", "next"]


def test_the_earlier_recipe_repeats_a_task_after_its_hard_time_limit(shop: Shop) -> None:
    shop.use_earlier_recipe()
    start_with_short_lease(shop)
    shop.send("slow", "stuck", "done", time_limit=1)
    shop.wait_until(lambda: shop.notes().count("stuck begun") > 1)


def test_the_earlier_recipe_survives_a_killed_process_and_hours_of_failures(shop: Shop) -> None:
    shop.use_earlier_recipe()
    shop.start_worker(as_printed=True)
    shop.begin("crash", "killed")
    shop.end("crash")
    shop.wait_for("crash again")

    shop.begin("outage", "failed")
    shop.end("outage")
    shop.still_works("after")
    shop.wait_until(lambda: shop.by_http("stats")["totals"]["acked"] >= 2)
    (job,) = shop.by_http("peek", "state=leased")["items"]
    assert job["max_attempts"] * shop.by_http("show")["defaults"]["lease_ms"] >= 10 * 3_600_000
    # Instead of waiting for the lease to end.
    shop.by_http("job-force-release", f"id={job['id']}&reason=test", b"")
    shop.wait_for("outage again")


def test_a_producer_is_told_what_is_refused(shop: Shop) -> None:
    with pytest.raises(Exception, match="no FIFO queues"):
        shop.send("note", "x", queue="orders.fifo")
    # Celery encodes it in base64 twice.
    shop.send("note", "x" * 280 * 1024)
    with pytest.raises(Exception, match="shorter than 524288 bytes"):
        shop.send("note", "x" * 290 * 1024)
    shop.by_http("limit", "max_jobs=1", b"")
    with pytest.raises(Exception, match="OverLimit"):
        shop.send("note", "x")
