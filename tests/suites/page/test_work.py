"""The page says why work is stuck, and frees it."""

from __future__ import annotations

import base64
import json
import subprocess
import time

from nodes import PROGRAMS, dev
from test_page import PageTest


class Stuck(PageTest):
    def test_stuck_queues_are_listed_and_a_click_frees_one(self) -> None:
        node = self.enterContext(dev())
        for queue, limits in {"lonely": {}, "single": {"max_in_flight": 1}, "fifo": {"max_per_group": 1}}.items():
            node.do("queue/limit", queue, "", warn_after="1ms", **{"max_per_group": 0, **limits})
            for job in "ab":
                node.do("queue/push", queue, "x", id=job, group="g")
            if limits:
                node.do("queue/pop", queue, owner="dead-host", lease="24h")
        self.show(node, "", "no consumer has polled", "max-in-flight limit of 1; dead-host", "in group g", "No dead jobs.")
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


class Questions(PageTest):
    def test_times_workers_and_users_are_shown(self) -> None:
        node, page = self.enterContext(dev()), self.page
        self.show(node, "queues", "Mean time from push to start", "Mean run time")
        # Jobs count from the node's first sample on.
        while not any(step["ran_ms"] is not None for step in node.ask("queue/history")["items"]):
            node.do("queue/push", "mails", "hello")
            receipt = node.do("queue/pop", "mails", owner="mailer-1")["items"][0]["receipt"]
            node.do("queue/ack", "mails", receipt=receipt)
            time.sleep(0.1)
        page.until(f"{plot_path('Mean run time')}?.getAttribute('d').includes('L')")
        self.show(node, "workers", "mailer-1", "mails")
        page.click("mails")
        page.sees("Mean run time")
        for number in range(3):
            node.do("cache/set", f"session:{number}", "x")
        self.show(node, "usage", "Python-urllib", "127.0.0.1", "mails", "session:")
        page.click("session:")
        page.sees("session:2", "Evictions per second")
        page.until(f"{plot_path('Memory')}?.getAttribute('d').includes('L')")


def plot_path(title: str) -> str:
    """Returns a script that finds the line of a plot."""
    return f"document.querySelector('svg[aria-label^={json.dumps(title)}] path:last-child')"


class Findings(PageTest):
    def open_fix(self, text: str) -> None:
        """Uses the keyboard, because a click could hit the link in the summary."""
        summary = f"[...document.querySelectorAll('.finding summary')].find((one) => one.innerText.includes({json.dumps(text)}))"
        self.page.until(summary)
        self.page.value(f"{summary}.focus()")
        self.page.press("Enter")

    def test_a_fix_is_folded_stays_open_and_leads_to_its_button(self) -> None:
        node, page = self.enterContext(dev()), self.page
        for queue in ("first", "second", "single"):
            node.do("queue/limit", queue, warn_after="1ms", max_in_flight=1)
            for job in ("a&1", "b"):
                node.do("queue/push", queue, "x", id=job)
        for queue in ("first", "second"):
            node.do("queue/pause", queue, reason="a long reason " * 12)
        node.do("queue/pop", "single", lease="1h")
        self.show(node, "", "queue first", "queue second", "queue single", "done/s")
        text = page.text()
        assert "dsctl" not in text
        assert text.index("done/s") < text.index("Jobs per second") < text.index("Findings")
        assert page.value("[...document.querySelectorAll('.finding')].every((one) => one.offsetHeight < 40)")
        self.open_fix("queue second")
        node.do("queue/limit", "first", warn_after="1h")
        node.do("queue/resume", "first")
        page.until("!/warning queue first/.test(document.body.innerText)")
        assert "dsctl queue resume second" in page.text()
        assert page.value("document.querySelectorAll('.finding[open]').length") == 1
        page.click("Open the queue to resume it")
        self.act("Resume second", "Resume", "second is resumed")
        self.show(node, "queues/single")
        self.open_fix("max-in-flight limit")
        page.click("Open the job to release")
        assert page.value("location.hash") == "#/queues/single?job=a%261"
        self.act("Release job a&1", "Release", "is released")

    def test_commands_are_marked_only_in_fixes(self) -> None:
        node, page = self.enterContext(dev()), self.page
        reason = "run `dsctl cache invalidate --all`"
        node.do("queue/limit", "mails", warn_after="1ms")
        node.do("queue/push", "mails", "x")
        node.do("queue/pause", "mails", reason=reason)
        for view in ("", "queues/mails", "nodes"):
            self.show(node, view, "(reason: run")
            marked = str(page.value("[...document.querySelectorAll('code')].map((one) => one.textContent)"))
            assert "dsctl queue resume mails" in marked, view
            assert "invalidate" not in marked, view
            assert reason in page.text(), view

    def test_a_busy_queue_without_a_backlog_does_not_look_idle(self) -> None:
        node, page = self.enterContext(dev()), self.page
        node.do("queue/push", "idle", "x")
        self.show(node, "queues", "idle")
        assert "Queue Done/s Workers Ready" in page.text()
        for worker in ("w1", "w2", "w1"):
            node.do("queue/push", "busy", "x")
            (job,) = node.do("queue/pop", "busy", owner=worker)["items"]
            node.do("queue/ack", "busy", receipt=job["receipt"])
        cells = "document.querySelector('tbody tr').cells"
        page.until(f"Number({cells}[1].innerText) > 0 && Number({cells}[2].innerText) === 2")
        page.sees("idle 0 0 1")
        page.click("Auto-refresh: on")
        page.sees("Auto-refresh: off", "as of")

    def test_slow_rows_do_not_take_all_connections(self) -> None:
        node, page = self.enterContext(dev()), self.page
        for number in range(10):
            node.do("queue/push", f"q{number}", "x")
        self.show(node, "locks", "No lock")
        page.value("""{
          const send = fetch;
          window.pending = 0;
          fetch = (url, options) => url.includes('queue/show') ? new Promise(() => pending++) : send(url, options);
        }""")
        page.click("Queues")
        page.until("pending >= 2")
        page.pass_time()
        assert page.value("pending === 2")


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
