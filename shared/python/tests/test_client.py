"""Against real nodes: DSYNC_NODES has their addresses."""

import multiprocessing
import os
import socket
import socketserver
import sys
import threading
import time
import unittest
import uuid

from dsync_client import Client, Error, LockLost, NotAcquired, Unavailable, Unmet

NODES = os.environ["DSYNC_NODES"].split(",")
#: Longer than anything here takes.
LONG = 60


def name() -> str:
    return uuid.uuid4().hex


class Between(socketserver.ThreadingTCPServer):
    """What stands between a client and a node, and hands on `requests` of each connection."""

    daemon_threads = allow_reuse_address = True

    def __init__(self, requests: int = sys.maxsize, port: int = 0) -> None:
        self.requests, self.ended = requests, threading.Event()
        super().__init__(("127.0.0.1", port), Hands)
        self.address = "127.0.0.1:%d" % self.server_address[1]
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Hands(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        host, port = NODES[0].rsplit(":", 1)
        with socket.create_connection((host, int(port))) as node:
            for _ in range(self.server.requests):
                request = self.request.recv(1 << 16)
                if not request:
                    return
                node.sendall(request)
                self.request.sendall(node.recv(1 << 16))
        self.request.close()
        self.server.ended.set()


class Swallows(socketserver.BaseRequestHandler):
    """Hands a request on, and its answer to nobody."""

    def handle(self) -> None:
        host, port = NODES[0].rsplit(":", 1)
        with socket.create_connection((host, int(port))) as node:
            node.sendall(self.request.recv(1 << 16))
            node.recv(1 << 16)


class SwallowsOnce(Swallows):
    """Later requests get their answers."""

    def handle(self) -> None:
        self.server.RequestHandlerClass = Hands
        super().handle()


class LostAnswers(unittest.TestCase):
    def test_a_request_is_repeated_only_while_the_nodes_know_it(self) -> None:
        between = Between()
        between.RequestHandlerClass = Swallows
        self.addCleanup(between.server_close)
        self.addCleanup(between.shutdown)
        with Client(*NODES) as client, Client(between.address) as deaf:
            for named in (True, False):
                queue = client.queue(name())
                for text in "abc":
                    queue.push(text)
                with self.assertRaises(Unavailable) as failed:
                    deaf.ask("POST", f"/v1/queue/pop/{queue.name}", {"ack": "true"}, within=20, named=named)
                self.assertEqual(failed.exception.outcome, "unknown")
                self.assertEqual([job.text for job in queue.pop(3)], ["b", "c"])

    def test_a_refusal_after_a_lost_answer_does_not_say_that_nothing_happened(self) -> None:
        between = Between()
        between.RequestHandlerClass = SwallowsOnce
        self.addCleanup(between.server_close)
        self.addCleanup(between.shutdown)
        with Client(between.address) as client:
            for outcome in ("unknown", "none"):
                with self.assertRaises(Error) as failed:
                    client.ask("POST", f"/v1/queue/pop/{name()}", {"max": "many"}, within=20)
                self.assertEqual((failed.exception.retryable, failed.exception.outcome), (False, outcome))


class Locks(unittest.TestCase):
    def setUp(self) -> None:
        self.client, self.lock = Client(*NODES), name()
        self.addCleanup(self.client.close)

    def test_a_lock_is_held_within_its_block(self) -> None:
        with self.client.lock(self.lock, owner="ann") as lock:
            self.assertGreater(lock.token, 0)
            with self.assertRaises(NotAcquired) as refused:
                self.client.lock(self.lock, wait=0).acquire()
            self.assertEqual(refused.exception.problem["holders"][0]["owner"], "ann")
            lock.check()
        with self.client.lock(self.lock, wait=0) as later:
            self.assertGreater(later.token, lock.token)

    def test_a_lock_outlives_its_lease_while_it_is_renewed(self) -> None:
        with self.client.lock(self.lock, ttl=1) as lock:
            # Another one waits for longer than the lease.
            with self.assertRaises(NotAcquired):
                self.client.lock(self.lock, wait=3).acquire()
            lock.check()

    def test_a_lock_is_held_though_it_was_waited_for_longer_than_its_lease(self) -> None:
        first = self.client.lock(self.lock).acquire()
        threading.Timer(1.5, first.release).start()
        with self.client.lock(self.lock, ttl=1) as lock:
            self.assertFalse(lock.lost.is_set())
            lock.check()

    def test_whoever_holds_nothing_is_told(self) -> None:
        lock = self.client.lock(self.lock)
        with self.assertRaises(LockLost):
            lock.check()
        lock.acquire().release()
        with self.assertRaises(LockLost):
            lock.check()

    def test_a_lost_lock_is_told(self) -> None:
        with self.assertRaises(LockLost):
            with self.client.lock(self.lock, ttl=1) as lock:
                given = {"token": lock.token, "reason": "test"}
                self.client.ask("POST", f"/v1/lock/force-release/{self.lock}", given)
                self.assertTrue(lock.lost.wait(LONG))
                with self.assertRaises(LockLost):
                    lock.check()

    def test_a_lock_is_waited_for(self) -> None:
        tokens, first = [], self.client.lock(self.lock).acquire()

        def wait() -> None:
            with self.client.lock(self.lock, wait=LONG) as lock:
                tokens.append(lock.token)

        waiter = threading.Thread(target=wait)
        waiter.start()
        while not self.client.ask("GET", f"/v1/lock/show/{self.lock}").document["waiters"]:
            pass
        first.release()
        waiter.join(LONG)
        self.assertGreater(tokens[0], first.token)


class Jobs(unittest.TestCase):
    def setUp(self) -> None:
        client = Client(*NODES)
        self.addCleanup(client.close)
        self.queue = client.queue(name())

    def test_a_job_that_fails_is_tried_again(self) -> None:
        self.queue.push("hello ann", id="one", headers={"to": "ann"})
        self.assertEqual(self.queue.push("again", id="one"), "one")
        seen, done = [], threading.Event()

        def handle(job) -> None:
            seen.append((job.text, job.attempt, job.headers["to"]))
            if job.attempt == 1:
                raise RuntimeError("no route to ann")
            done.set()

        self.queue.work(lambda job: (handle(job), stop.set()), stop=(stop := threading.Event()))
        self.assertTrue(done.is_set())
        self.assertEqual(seen, [("hello ann", 1, "ann"), ("hello ann", 2, "ann")])

    def test_a_job_that_ends_its_program_has_failed(self) -> None:
        self.queue.push("x", id="one", max_attempts=1)
        with self.assertRaises(SystemExit):
            self.queue.work(lambda job: sys.exit("no such file"))
        dead = self.queue.client.ask("GET", f"/v1/queue/dlq-list/{self.queue.name}").document["items"]
        self.assertEqual([job["id"] for job in dead], ["one"])

    def test_what_a_block_says_of_its_job_counts(self) -> None:
        self.queue.push("x", id="one")
        (job,) = self.queue.pop(wait=LONG)
        with job:
            job.reject("bad address")
        dead = self.queue.client.ask("GET", f"/v1/queue/dlq-list/{self.queue.name}").document["items"]
        self.assertEqual([job["id"] for job in dead], ["one"])

    def test_ctrl_c_in_a_block_ends_it_whatever_the_queue_says(self) -> None:
        self.queue.push("x")
        (job,) = self.queue.pop(wait=LONG)
        self.queue.client.ask("POST", f"/v1/queue/ack/{self.queue.name}", {"receipt": job.receipt})
        with self.assertLogs("dsync_client", "WARNING"), self.assertRaises(KeyboardInterrupt), job:
            raise KeyboardInterrupt

    def test_a_worker_goes_on_after_an_outage(self) -> None:
        class Hasty(Client):
            def ask(self, *given, **more):
                return super().ask(*given, **{"within": 0.1, **more})

        self.queue.push("x")
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        seen, stop = [], threading.Event()
        work = Hasty(f"127.0.0.1:{port}").queue(self.queue.name).work
        worker = threading.Thread(target=work, args=(lambda job: (seen.append(job.text), stop.set()),), kwargs={"stop": stop})
        with self.assertLogs("dsync_client", "WARNING"):
            worker.start()
            time.sleep(0.5)
        with Between(port=port) as between:
            worker.join(LONG)
            between.shutdown()
        self.assertEqual(seen, ["x"])

    def test_a_job_outlives_its_lease_while_it_is_renewed(self) -> None:
        self.queue.push(b"\0\xff")
        (job,) = self.queue.pop(wait=LONG, lease=1)
        with job:
            # Another consumer waits for longer than the lease.
            self.assertEqual(self.queue.pop(wait=3), [])
            self.assertEqual(job.payload, b"\0\xff")
        with self.assertRaises(Error) as stale:
            job.ack()
            job.nack()
        self.assertEqual(stale.exception.code, "stale_receipt")


class Values(unittest.TestCase):
    def test_values_have_versions(self) -> None:
        client = Client(*NODES)
        self.addCleanup(client.close)
        cache, key = client.cache, f"user/{name()}"
        self.assertIsNone(cache.get(key))
        version = cache.set(key, "ada", ttl=60, tags=["users"], if_absent=True)
        self.assertEqual(cache.read(key), (b"ada", version))
        with self.assertRaises(Unmet):
            cache.set(key, "bob", if_version=version - 1)
        self.assertGreater(cache.set(key, "5", if_version=version), version)
        self.assertEqual(cache.incr(key, 2), 7)
        self.assertTrue(cache.delete(key))
        self.assertFalse(cache.delete(key))


class Refusals(unittest.TestCase):
    def test_what_is_too_long_is_refused_for_good(self) -> None:
        with Client(*NODES) as client, self.assertRaises(Error) as refused:
            client.queue(name()).push(b"x" * 20_000_000)
        self.assertEqual(refused.exception.status, 413)


class Nodes(unittest.TestCase):
    def test_another_node_answers_for_one_that_is_gone(self) -> None:
        with Client("127.0.0.1:1", *NODES) as client:
            self.assertEqual(client.cache.incr(name()), 1)

    def test_a_node_that_hangs_costs_no_lock(self) -> None:
        # It accepts connections, and never answers.
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = "127.0.0.1:%d" % silent.getsockname()[1]
            with Client(address, *NODES) as client, client.lock(name(), ttl=2) as lock:
                # The next renewal begins with it again.
                client._nodes.close()
                client._nodes._first = 0
                self.assertFalse(lock.lost.wait(3))
                lock.check()

    def test_a_connection_that_was_closed_is_not_used(self) -> None:
        with Between(requests=1) as between, Client(between.address) as client:
            key = name()
            self.assertEqual(client.cache.incr(key), 1)
            self.assertTrue(between.ended.wait(LONG))
            self.assertEqual(client.cache.incr(key), 2)
            between.shutdown()

    def test_each_process_has_connections_of_its_own(self) -> None:
        client, keys = Client(*NODES), [name() for _ in range(3)]
        self.addCleanup(client.close)
        for key in keys:
            client.cache.set(key, key)

        def read(key: str) -> None:
            for _ in range(100):
                if client.cache.get(key) != key.encode():
                    sys.exit(1)

        fork = multiprocessing.get_context("fork")
        children = [fork.Process(target=read, args=(key,)) for key in keys]
        for child in children:
            child.start()
        for child in children:
            child.join(LONG)
        self.assertEqual([child.exitcode for child in children], [0, 0, 0])

    def test_a_token_is_taken_as_a_file_has_it_and_is_never_shown(self) -> None:
        Client(*NODES, token="\ufeffdsync-writer-abc\r\n")
        with self.assertRaises(ValueError) as refused:
            Client(*NODES, token="dsync-writer-abc\ndsync-writer-def")
        self.assertNotIn("dsync-writer", str(refused.exception))

    def test_an_error_names_each_node_that_was_asked(self) -> None:
        with Client("127.0.0.1:1", "127.0.0.1:2") as client, self.assertRaises(Unavailable) as failed:
            client.ask("GET", "/v1/lock/list", within=0.1)
        self.assertRegex(str(failed.exception), "127.0.0.1:1: .*refused; 127.0.0.1:2: .*refused")
        self.assertEqual(failed.exception.outcome, "none")


if __name__ == "__main__":
    unittest.main()
