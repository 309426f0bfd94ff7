"""Runs the upgrade and the rounds of faults. It collects problems instead of stopping at the first one."""

import time
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import ExitStack
from typing import Any

import checks
import proxy
import redis_checks
import retry_checks
from application import HOSTS, Application
from cluster import Cluster
from faults import FINDINGS, injected, names
from plan import Fault, Kind, keeps_majority
from shop.journal import Reader, record

FAULT_SECONDS = 75
# These describe the application and outlast a fault: Celery's long leases, dead letters, refused requests, and unread pages.
LASTING_FINDINGS = {"DS-WORK-003", "DS-WORK-004", "DS-WORK-007", "DS-WORK-008"}
# The doctor is right to report a machine whose power the soak has cut three times.
REPEATED_POWER_CUTS = "its machine has rebooted"
SQS_FULL = "OverLimit"
PUSHES = {"enqueue_order", "send_mail", "push_invoice"}
DJANGO_CALLS = {"enqueue_order", "send_mail", "write_price", "read_price", "cache_page", "count_request", "hold_lock"}
REDIS_CALLS = {"push_to_lists", "pop_reliably", "pop_plainly", "limit_rate", "publish"}
CALLS = {*DJANGO_CALLS, *REDIS_CALLS, "add_point", "replace_banner", "push_invoice", "take_invoices"}
# Their timeout is so short that they may fail throughout a fault.
IMPATIENT_CALLS = {"write_pair", "read_pair", "visit"}


class Scenario:
    def __init__(self, cluster: Cluster, application: Application) -> None:
        self.cluster, self.application = cluster, application
        self.problems: list[str] = []
        self._journal = Reader()
        self._usage: dict[str, list[int]] = {"memory": [], "disk": []}
        self._step = "start"
        self._start = time.time()

    def _begin(self, step: str) -> None:
        self._step = step
        print(f"{time.strftime('%T')} {step}", flush=True)

    def _fail(self, problem: str) -> None:
        self.problems.append(f"{self._step}: {problem}")
        print(f"  FAILED: {problem}", flush=True)

    def _sleep(self, seconds: int) -> None:
        for _ in range(0, seconds, 3):
            time.sleep(3)
            self.application.restart_exited()
            self._usage["memory"].append(self.cluster.survivor.memory_mib())
            self._usage["disk"].append(self.cluster.survivor.disk_mib())
            record("usage", **{name: samples[-1] for name, samples in self._usage.items()})

    def _expect(self, what: str, since: float, timeout: float, missing: Callable[[], Collection[object]]) -> None:
        """Waits until `missing` returns nothing, for at most `timeout` seconds from `since`."""
        while (remaining := missing()) and time.time() < since + timeout:
            self._sleep(3)
        if remaining:
            self._fail(f"expected within {timeout} s that {what}; {len(remaining)} remain: {list(remaining)[:5]}")
        else:
            print(f"  {what} after {time.time() - since:.0f} s", flush=True)

    def _findings(self) -> list[dict[str, Any]]:
        findings = self.cluster.findings()
        record("doctor", findings=findings)
        return findings

    def _expect_service(self, calls: set[str]) -> None:
        start = time.time()
        wanted = {(call, host) for call in calls for host in (1, 2, 3)}

        def unserved() -> set[tuple[str, int]]:
            return wanted - {(ok["call"], ok["host"]) for ok in self._journal.events()["ok"] if ok["start"] > start}

        self._expect("every client is served", start, 60, unserved)

    def _unfinished_django_tasks(self, before: float) -> set[str]:
        events = self._journal.events()
        return checks.unfinished(events, "order", before) | checks.unfinished(events, "reminder", before)

    def _expect_recovery(self) -> None:
        start = time.time()

        def idle() -> list[str]:
            events = self._journal.events()
            return [name for name in ("order done", "mail done", "result") if not events[name] or events[name][-1]["at"] < start]

        def cluster_findings() -> list[dict[str, Any]]:
            findings = [finding for finding in self._findings() if finding["id"] not in LASTING_FINDINGS]
            return [finding for finding in findings if REPEATED_POWER_CUTS not in finding["summary"]]

        # A subscriber stays at its node, so it need not be served during a fault.
        self._expect_service(CALLS | IMPATIENT_CALLS | {"subscribe"})
        self._expect("the backlog is done", start, 600, lambda: self._unfinished_django_tasks(start))
        self._expect("both workers finish tasks", start, 600, idle)
        self._expect("the doctor finds no fault", time.time(), 120, cluster_findings)

    def upgrade(self) -> None:
        self._begin("rolling upgrade")
        self._expect_service(CALLS)
        self._sleep(15)
        self.cluster.upgrade()
        self._expect_recovery()

    def round(self, pair: list[Fault]) -> None:
        self._begin(" + ".join(map(str, pair)))
        start = time.time()
        workers_down = Fault(Kind.WORKERS_DOWN) in pair
        # No task can fail while the workers are down.
        visible = [fault for fault in pair if fault.kind in FINDINGS and not (workers_down and fault.kind == Kind.FAILING_TASKS)]

        def not_refused() -> set[str]:
            errors = [error for error in self._journal.events()["error"] if error["at"] > start]
            refused = {error["code"] for error in errors} | {SQS_FULL for error in errors if SQS_FULL in error["error"]}
            return {"limit_reached", SQS_FULL} - refused

        def unnamed() -> list[str]:
            findings = self._findings()
            return [str(fault) for fault in visible if not any(names(finding, fault) for finding in findings)]

        with ExitStack() as faults:
            for fault in pair:
                faults.enter_context(injected(fault, self.cluster, self.application))
            self._sleep(FAULT_SECONDS)
            if workers_down:
                self._expect("memory is full", start, 300, not_refused)
            self._expect("the doctor names the faults", start, 180, unnamed)
            if keeps_majority(pair):
                self._expect_service(CALLS - PUSHES if workers_down else CALLS)
        print(f"  the faults end at {time.strftime('%T')}", flush=True)
        self._expect_recovery()
        errors = Counter(error["call"] for error in self._journal.events()["error"] if error["at"] > start)
        print(f"  failed calls: {dict(errors)}", flush=True)
        if any(fault.kind == Kind.FROZEN for fault in pair):
            held = [held for held in retry_checks.overtaken(self._journal.events(), proxy.attempts()) if held["start"] > start]
            routes = Counter(attempt["path"].rpartition("/")[0] for attempt in held)
            print(f"  waited in the frozen node, and were executed elsewhere: {dict(routes)}", flush=True)

    def finish(self) -> None:
        self._begin("final checks")
        start = time.time()
        runs = len(self._journal.events()["cron"])
        self._expect("the cron job runs", start, 150, lambda: ["cron"] if len(self._journal.events()["cron"]) == runs else [])
        self._expect("no list has lost a job", start, 150, lambda: [*redis_checks.lost_list_jobs(self._journal.events(), start)])
        self._expect("no invoice is lost", start, 150, lambda: checks.unfinished(self._journal.events(), "invoice", start))
        self.application.stop(*HOSTS)
        self._sleep(30)
        # Celery's lease is 30 minutes, so a task whose delivery was cut off may still be waiting for its retry.
        stored, events = self.cluster.stored_jobs(), self._journal.events()
        for machine in self.cluster.machines.values():
            self.cluster.collect_log(machine)
        violations = [checks.lost_tasks(events, stored), checks.double_grants(events), checks.stale_reads(events)]
        violations += [checks.lost_increments(events), checks.frequent_exceptions(events, (start - self._start) / 60)]
        violations += [checks.torn_transactions(events), self.application.refused_follow_ups(SQS_FULL)]
        violations += [redis_checks.double_pops(events), redis_checks.exceeded_limits(events)]
        violations += [redis_checks.broken_subscriptions(events), checks.idle_loads(events, (start - self._start) / 60)]
        violations += [retry_checks.double_changes(events), retry_checks.untested_retries(events, proxy.attempts())]
        for found in *violations, self.cluster.crashes:
            if problems := list(found):
                self._fail(f"{len(problems)} problems, such as {problems[:5]}")
        # The manual allows a Celery worker to exit during an outage.
        for name in self.application.restarts.keys() - {"celery"}:
            self._fail(f"the process {name} exited")
        for name, samples in self._usage.items():
            print(f"  {name} in MiB, lowest and highest of each third: {checks.thirds(samples)}")
            if checks.grows(samples):
                self._fail(f"{name} usage keeps growing")
        print(f"  events: { {name: len(found) for name, found in sorted(events.items())} }")
        waiting = checks.unfinished(events, "mail") | checks.unfinished(events, "newsletter")
        print(f"  Celery tasks that wait for their lease to expire: {len(waiting)}")
        print(f"  restarts of Celery: {self.application.restarts['celery']}", flush=True)
