"""How a worker treats exceptions, stops and outages while a handler runs."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from collections.abc import Callable

from proxy import Proxy
from support import LEASE, LONG, AsyncCase, Case, aside, awaited

from dsync_client import Client, Job
from dsync_client.aio import AsyncClient, AsyncJob


def fail(message: str, depth: int = 0) -> None:
    if depth:
        fail(message, depth - 1)
    raise ValueError(message)


class Tracebacks(AsyncCase):
    def check_dead_letter(self, start: str) -> str:
        [error] = self.jobs("dead")[0]["errors"]
        self.assertTrue(error.startswith(start), error)
        self.assertRegex(error, r'test_job_failures.py", line \d+, in fail\n    raise ValueError\(message\)$')
        self.assertNotIn("_worker.py", error)
        return str(error)

    def test_the_frames_follow_the_message(self) -> None:
        self.queue.push("no customer", max_attempts=1)
        self.queue.work(lambda job: fail(job.text), drain=True)
        self.assertIn("in <lambda>", self.check_dead_letter("ValueError: no customer\n\n  File"))

    @awaited
    async def test_a_long_message_and_a_deep_stack_keep_the_innermost_frame(self) -> None:
        async def handle(job: AsyncJob) -> None:
            fail(job.text, depth=50)

        self.queue.push("☃" * 2000 + "end", max_attempts=1)
        await self.aio.queue(self.name).work(handle, drain=True)
        self.assertIn("☃end\n\n", self.check_dead_letter("ValueError: " + "☃" * 160))

    def test_dead_letters_are_grouped_by_the_message_alone(self) -> None:
        self.queue.push("0", max_attempts=1)
        self.queue.push("3", max_attempts=1)
        self.queue.work(lambda job: fail("no customer\nin this order", int(job.text)), drain=True)
        [group] = self.client.ask("GET", f"/v1/queue/dlq-errors/{self.name}").document["items"]
        self.assertEqual(group["error"], "ValueError: no customer")


class Shutdowns(AsyncCase):
    def test_a_failure_after_a_stop_signal_is_requeued_but_a_rejection_is_not(self) -> None:
        self.queue.push("x", max_attempts=1)
        for error, state in (("OSError", "ready"), ("Reject", "dead")):
            program = self.program(f"""
                def handle(job):
                    input("running\\n")
                    raise {error}
                queue.work(handle)
            """)
            program.line()
            program.signal(signal.SIGTERM)
            program.go_on()
            self.assertEqual((program.code(), self.counts().get(state)), (0, 1))

    @awaited
    async def test_a_coroutine_that_fails_during_a_stop_is_requeued(self) -> None:
        stop = asyncio.Event()

        async def handle(job: AsyncJob) -> None:
            stop.set()
            for _ in range(10):
                await asyncio.sleep(0)
            raise OSError

        self.queue.push("x", max_attempts=1)
        await self.aio.queue(self.name).work(handle, stop=stop)
        self.assertEqual(self.counts(), {"ready": 1})


class OutcomesInOutages(Case):
    def cut_off(self, proxy: Proxy, receipt: str) -> None:
        proxy.down()
        # The nodes keep the lease, as they do when the whole cluster is down.
        self.client.ask("POST", f"/v1/queue/extend/{self.name}", {"receipt": receipt, "lease_ms": LEASE * 1000})

    def test_an_outcome_is_retried_after_the_lease_has_expired_locally(self) -> None:
        stop, finished = threading.Event(), threading.Semaphore(0)
        self.addCleanup(stop.set)

        def work(proxy: Proxy) -> None:
            def handle(job: Job) -> None:
                self.cut_off(proxy, job.receipt)
                finished.release()

            Client(proxy.address, timeout=1).queue(self.name).work(handle, lease=4, stop=stop)

        async def work_async(proxy: Proxy) -> None:
            async def handle(job: AsyncJob) -> None:
                self.cut_off(proxy, job.receipt)
                finished.release()

            queue = AsyncClient(proxy.address, timeout=1).queue(self.name)
            task = asyncio.ensure_future(queue.work(handle, lease=4, concurrency=1))
            await asyncio.to_thread(stop.wait)
            task.cancel()

        proxies = [self.proxy() for _ in range(3)]
        workers: list[Callable[[], None]] = [
            lambda: work(proxies[0]),
            lambda: work(proxies[1]),
            lambda: asyncio.run(work_async(proxies[2])),
        ]
        # A job with its own time limit is acknowledged directly, not with the next pop.
        for worker, time_limit in zip(workers, (None, LEASE, None)):
            self.queue.push("x", time_limit=time_limit)
            aside(worker)
            self.assertTrue(finished.acquire(timeout=LONG))
        time.sleep(6)
        for proxy in proxies:
            proxy.up()
        self.until(lambda: self.counts() == {"acked": 3})


class Outages(Case):
    def test_renewals_resume_after_an_outage_longer_than_the_lease(self) -> None:
        self.queue.push("x", max_attempts=1)
        proxy, stop = self.proxy(), threading.Event()

        def handle(job: Job) -> None:
            stop.set()
            proxy.down()
            # The nodes keep the lease, as they do when the whole cluster is down.
            self.client.ask("POST", f"/v1/queue/extend/{self.name}", {"receipt": job.receipt, "lease_ms": LEASE * 1000})
            self.until(lambda: job._delivery.lease.left < -1)
            proxy.up()
            self.until(lambda: job._delivery.lease.left > 2)
            job.check()

        Client(proxy.address).queue(self.name).work(handle, lease=5, stop=stop)
        self.assertEqual(self.counts(), {"acked": 1})

    def test_in_a_forked_child_only_a_refusal_is_a_loss(self) -> None:
        self.queue.push("x")
        proxy = self.proxy()
        program = self.program(f"""
            [job] = Client({proxy.address!r}).queue(name).pop(lease={LEASE})
            if os.fork() == 0:
                input(job.receipt + "\\n")
                print(job.lost.is_set())
                print(job.lost.wait(30))
            else:
                os.wait()
        """)
        receipt = program.line()
        proxy.down()
        program.go_on()
        self.assertEqual(program.line(), "False")
        proxy.up()
        self.client.ask("POST", f"/v1/queue/ack/{self.name}", {"receipt": receipt})
        self.assertEqual(program.line(), "True")
