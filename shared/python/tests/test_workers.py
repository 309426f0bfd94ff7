"""`work`: what it makes of handlers, and how it stops."""

from __future__ import annotations

import asyncio
import concurrent.futures
import multiprocessing.pool
import signal
import sys
import threading
from collections.abc import AsyncIterator, Iterator

from support import LEASE, LONG, Case, Program, aside

from dsync_client import Client, Job


class Handlers(Case):
    def push(self, count: int) -> None:
        for at in range(count):
            self.queue.push(str(at), max_attempts=1)

    def test_a_job_that_fails_is_tried_again(self) -> None:
        self.queue.push("hello ann", headers={"to": "ann"})
        seen, stop = [], threading.Event()

        def handle(job: Job) -> None:
            seen.append((job.text, job.attempt, job.headers["to"], threading.current_thread()))
            if job.attempt == 1:
                raise RuntimeError("no route to ann")
            stop.set()

        self.queue.work(handle, stop=stop)
        self.assertEqual(seen, [("hello ann", attempt, "ann", threading.current_thread()) for attempt in (1, 2)])

    def test_a_coroutine_is_run_to_its_end(self) -> None:
        loops = []

        async def send(job: Job) -> None:
            await asyncio.sleep(0.01)
            loops.append(asyncio.get_running_loop())
            if job.text == "0":
                raise RuntimeError

        for handler in (send, lambda job: send(job)):
            self.push(3)
            self.queue.work(handler, drain=True)
        self.assertEqual((len(loops), len(set(loops))), (6, 2))
        self.assertEqual((self.counts()["acked"], self.counts()["dead"]), (4, 2))

    def test_a_future_is_waited_for(self) -> None:
        def divide(job: Job) -> float:
            return 1 / int(job.text)

        with concurrent.futures.ThreadPoolExecutor(1) as pool, multiprocessing.pool.ThreadPool(1) as other:
            for handler in (lambda job: pool.submit(divide, job), lambda job: other.apply_async(divide, [job])):
                self.push(2)
                self.queue.work(handler, drain=True)
        self.assertEqual(self.counts(), {"acked": 2, "dead": 2, "failed": 2})

    def test_a_coroutine_whose_job_has_failed_does_not_go_on(self) -> None:
        ended = []

        async def leave() -> None:
            sys.exit(3)

        async def handle(job: Job) -> None:
            if job.text == "0":
                asyncio.ensure_future(leave()).add_done_callback(lambda task: task.exception())
            await asyncio.sleep(0.1)
            ended.append(job.text)

        self.push(2)
        self.queue.work(handle, drain=True)
        self.assertEqual((ended, self.counts()), (["1"], {"acked": 1, "dead": 1, "failed": 1}))

    def test_what_cannot_be_run_is_refused_and_costs_no_job(self) -> None:
        def steps(job: Job) -> Iterator[None]:
            yield

        async def async_steps(job: Job) -> AsyncIterator[None]:
            yield

        async def send(job: Job) -> None:
            pass

        async def in_a_loop() -> None:
            for handler in (send, lambda job: send(job)):
                self.assertRaisesRegex(TypeError, "event loop", self.queue.work, handler, drain=True)

        self.push(2)
        for handler in (steps, async_steps, lambda job: steps(job), lambda job: async_steps(job)):
            self.assertRaisesRegex(TypeError, "generator", self.queue.work, handler, drain=True, threads=2)
        asyncio.run(in_a_loop())
        self.assertEqual(self.counts(), {"ready": 2})

    def test_every_other_end_is_a_failure_and_the_worker_goes_on(self) -> None:
        class Unprintable(Exception):
            def __str__(self) -> str:
                raise ValueError

        errors = [asyncio.CancelledError(), GeneratorExit(), Unprintable(), OSError("caf\udce9")]

        def handle(job: Job) -> None:
            if int(job.text) < len(errors):
                raise errors[int(job.text)]
            if int(job.text) == len(errors):
                sys.exit("no such file")

        for threads in (1, 2):
            self.push(6)
            try:
                self.queue.work(handle, drain=True, threads=threads)
            except BaseException as error:
                self.fail(f"the worker has ended with {type(error)}")
            self.assertEqual(self.counts(), {"dead": 5 * threads, "failed": 5 * threads, "acked": threads})

    def test_a_child_of_a_handler_is_no_worker(self) -> None:
        self.push(2)
        program = self.program("""
            import multiprocessing
            def handle(job):
                if os.fork() == 0:
                    return sys.exit(3) if job.text == "0" else None
                code = os.waitstatus_to_exitcode(os.wait()[1])
                fork = multiprocessing.get_context("fork")
                begun = fork.Event()
                child = fork.Process(target=lambda: (begun.set(), [time.sleep(0.1) for _ in range(300)]))
                child.start(), begun.wait(), child.terminate(), child.join()
                print(code, child.exitcode)
            queue.work(handle, drain=True)
        """)
        self.assertEqual([program.line(), program.line(), program.code()], ["3 -15", "0 -15", 0])
        self.assertEqual(self.counts(), {"acked": 2})

    def test_draining_outlasts_a_limit_but_not_a_pause(self) -> None:
        self.queue.work(print, drain=True)
        self.push(4)
        self.limit(rate=3, burst=1)
        self.queue.work(lambda job: None, drain=True)
        self.assertEqual(self.counts(), {"acked": 4})
        self.push(1)
        self.client.ask("POST", f"/v1/queue/pause/{self.name}")
        aside(lambda: self.queue.work(print, drain=True)).result(LONG)


class Stops(Case):
    def worker(self, running: int, options: str = "", before: str = "") -> Program:
        """Its jobs run until the test lets them end."""
        program = self.program(f"""
            {before}
            def handle(job):
                os.write(1, b"running\\n")
                while not client.cache.get(name):
                    time.sleep(0.05)
            queue.work(handle, lease={LEASE}, {options})
        """)
        self.assertEqual([program.line() for _ in range(running)], ["running"] * running)
        return program

    def push(self, count: int) -> None:
        for _ in range(count):
            self.queue.push("x", max_attempts=1)

    def stop(self, program: Program, number: int) -> None:
        program.signal(number)
        self.assertIn("stopping", program.logged())


class FirstSignal(Stops):
    def test_term_lets_running_jobs_end_and_takes_no_more(self) -> None:
        self.push(3)
        program = self.worker(1)
        self.stop(program, signal.SIGTERM)
        self.cache.set(self.name, "end")
        self.assertEqual((program.code(), self.counts()), (0, {"ready": 2, "acked": 1}))

    def test_the_handler_of_the_program_takes_effect_after_the_jobs(self) -> None:
        self.push(1)
        program = self.worker(1, before="signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))")
        self.stop(program, signal.SIGTERM)
        self.cache.set(self.name, "end")
        self.assertEqual((program.code(), self.counts()), (7, {"acked": 1}))

    def test_ctrl_c_ends_a_drain_with_threads(self) -> None:
        self.push(8)
        program = self.worker(3, "threads=3, drain=True")
        self.stop(program, signal.SIGINT)
        self.cache.set(self.name, "end")
        self.assertEqual((program.code(), self.counts()), (-signal.SIGINT, {"ready": 5, "acked": 3}))

    def test_a_job_that_comes_after_the_stop_is_not_begun(self) -> None:
        stop, seen, proxy = threading.Event(), list[Job](), self.proxy()
        queue = Client(proxy.address).queue(self.name)
        worker = aside(lambda: queue.work(seen.append, stop=stop, lease=LEASE))
        self.until(lambda: proxy.count("pop"))
        stop.set()
        self.push(1)
        worker.result(LONG)
        self.assertEqual((seen, self.counts()), ([], {"ready": 1}))


class GivingBack(Stops):
    def test_a_second_signal_gives_the_jobs_back_uncounted(self) -> None:
        self.push(2)
        for threads in (2, 4):
            program = self.worker(2, f"threads={threads}")
            self.stop(program, signal.SIGTERM)
            program.signal(signal.SIGTERM)
            self.assertEqual((program.code(), self.counts()), (143, {"ready": 2}))

    def test_so_does_the_end_of_the_grace(self) -> None:
        self.push(2)
        program = self.worker(2, "threads=2, grace=0.2")
        program.signal(signal.SIGTERM)
        self.assertEqual((program.code(), self.counts()), (143, {"ready": 2}))

    def test_so_does_an_exit_from_a_signal_handler(self) -> None:
        self.push(1)
        program = self.worker(1, "signals=False", before="signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))")
        program.signal(signal.SIGTERM)
        self.assertEqual((program.code(), self.counts()), (7, {"ready": 1}))

    def test_the_end_of_the_grace_after_a_stop_cancels_coroutines(self) -> None:
        self.push(2)
        stop, begun, ended = threading.Event(), list[Job](), list[Job]()

        async def handle(job: Job) -> None:
            begun.append(job)
            try:
                await asyncio.sleep(LEASE)
            finally:
                # That of the calling thread ends first.
                await asyncio.sleep(0.3 if threading.current_thread().name == "dsync worker" else 0)
                ended.append(job)

        worker = aside(lambda: self.queue.work(handle, threads=2, stop=stop, grace=0.1, lease=LEASE))
        self.until(lambda: len(begun) == 2)
        stop.set()
        worker.result(LONG)
        self.assertEqual((len(ended), self.counts()), (2, {"ready": 2}))

    def test_a_handler_learns_that_its_job_was_given_back(self) -> None:
        self.push(1)
        stop = threading.Event()

        def handle(job: Job) -> None:
            stop.set()
            job.lost.wait(LONG)

        self.queue.work(handle, stop=stop, grace=0.1, lease=LEASE)
        self.assertEqual(self.counts(), {"ready": 1})
