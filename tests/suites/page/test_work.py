"""The page says why work is stuck, and frees it."""

from __future__ import annotations

import base64
import json
import subprocess

from nodes import PROGRAMS, dev
from test_page import PageTest


class Stuck(PageTest):
    def test_stuck_queues_come_first_and_a_click_frees_one(self) -> None:
        node = self.enterContext(dev())
        for queue, limits in {"lonely": {}, "single": {"max_in_flight": 1}, "fifo": {"max_per_group": 1}}.items():
            node.do("queue/limit", queue, "", warn_after="1ms", **limits)
            for job in "ab":
                node.do("queue/push", queue, "x", id=job, group="g")
            if limits:
                node.do("queue/pop", queue, owner="dead-host", lease="24h")
        self.show(node, "", "no consumer has asked", "behind max in flight 1; dead-host", "in group g", "No dead jobs.")
        self.show(node, "queues/fifo?state=delayed", "after its group", "the oldest job has waited")
        assert "Run now" not in self.page.text()
        self.show(node, "queues/single?state=leased", "in flight 1", "Workers", "Lease left")
        self.act("Release job a", "Release", "Job a is released.")
        assert node.do("queue/pop", "single")["items"][0]["id"] == "a"
        self.page.look(800)
        self.show(node, "queues/single",  "Limits")
        assert self.page.until("getComputedStyle(document.querySelector('tbody tr')).display") == "flex"

    def test_the_worst_lock_is_shown_whatever_its_name(self) -> None:
        node = self.enterContext(dev())
        for lock, waiters in [*((f"a/{number:03}", 1) for number in range(105)), ("z/hot", 3)]:
            for owner in range(waiters + 1):
                node.do("lock/acquire", lock, owner=f"o{owner}", ttl="10m", wait="10m", poll="0s")
        self.show(node, "", "z/hot")
        self.page.click("z/hot")
        self.page.sees("3 requests wait", "o1 is next")
        assert node.ask("lock/list", sort="held", limit=1)["items"][0]["name"] == "a/000"


class Jobs(PageTest):
    def test_dead_jobs_are_grouped_by_cause_and_kind(self) -> None:
        node = self.enterContext(dev())
        for queue, program in {
            "node": ["node", "-e", "throw new TypeError(require('fs').readFileSync(0, 'utf8'))"],
            "php": ["php", "-r", "throw new Exception(fgets(STDIN));"],
        }.items():
            for cause in ("no user", "no card"):
                node.do("queue/push", queue, cause, max_attempts=1, ttl="1h", id=cause[3:])
            work = [str(PROGRAMS / "dsctl"), "--endpoints", node.address, "queue", "work", queue, "--max-jobs", "2", "--"]
            subprocess.run([*work, *program], check=False, capture_output=True, timeout=60)
            groups = sorted(group["error"] for group in node.ask("queue/dlq-errors", queue)["items"])
            assert [cause in group for cause, group in zip(("no card", "no user"), groups)] == [True, True], groups
        self.show(node, "queues/node?job=user", "TypeError: no user")
        assert "time to live" not in self.page.text()
        for task in ("shop.pay", "shop.mail"):
            message = base64.b64encode(json.dumps({"body": "W10=", "headers": {"task": task}}).encode()).decode()
            node.bury("celery", {task[5]: "Timeout"}, message)
        self.show(node, "queues/celery?state=dead", "shop.pay Timeout 1", "shop.mail Timeout 1")
        self.show(node, "queues/celery?state=dead&q=shop.pay", "1 found")
        self.show(node, "queues/celery?job=p", '"task": "shop.pay"')

    def test_a_long_payload_follows_the_job_that_replaces_it(self) -> None:
        node = self.enterContext(dev())
        node.do("queue/push", "q", "x " * 3_000 + "old end", id="a")
        self.show(node, "queues/q?job=a", "old end")
        node.do("queue/push", "q", "x " * 3_000 + "newer end", id="a", if_exists="replace")
        self.page.sees("newer end")
