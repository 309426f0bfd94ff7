"""Answers that are not a node's, and exceptions that are not a socket's."""

from __future__ import annotations

import threading
from typing import Optional

from proxy import Fault, Seen, always
from support import LEASE, LONG, NODES, Case, aside

from dsync_client import Client, Error


class Causes(Case):
    def test_a_path_in_the_address_is_named(self) -> None:
        with self.assertRaisesRegex(Error, "has the path /api"):
            Client(f"http://{NODES[0]}/api").cache.get(self.name)


class Proxies(Case):
    def client_that_is_refused_at_first(self, *verbs: str) -> Client:
        """Its proxy answers the first requests with each of these verbs by itself."""
        left = {verb: [429, 500, 404, 410, 200] for verb in verbs}

        def rule(seen: Seen) -> Optional[Fault]:
            statuses = left.get(seen.target.split("/")[-2])
            if not statuses:
                return None
            proxy.status = statuses.pop()
            return Fault.REFUSE

        proxy = self.proxy(rule)
        self.left = left
        return Client(proxy.address)

    def test_a_lock_is_renewed_and_released(self) -> None:
        with self.client_that_is_refused_at_first("renew", "release").lock(self.name, ttl=12) as lock:
            self.until(lambda: not self.left["renew"] or lock.lost.is_set())
            self.assertFalse(lock.lost.wait(1))
        self.assertEqual(self.shown("holders"), [])

    def test_a_worker_goes_on_and_acknowledges(self) -> None:
        self.queue.push("x")
        queue, stop = self.client_that_is_refused_at_first("pop", "ack").queue(self.name), threading.Event()
        aside(lambda: queue.work(lambda job: stop.set(), stop=stop, lease=LEASE)).result(LONG)
        self.assertEqual(self.counts(), {"acked": 1})

    def test_a_wrong_address_is_told_at_once(self) -> None:
        proxy = self.proxy(always("", Fault.REFUSE))
        proxy.status = 404
        client = Client(proxy.address, timeout=LEASE)
        for call in (client.lock("x").acquire, client.queue("x").pop, lambda: client.cache.get("x")):
            with self.assertRaisesRegex(Error, "status 404"):
                aside(call).result(LONG)

    def test_a_call_fails_over_past_a_page(self) -> None:
        proxy, statuses = self.proxy(always("", Fault.REFUSE)), (200, 302, 403, 404, 429, 500)
        for count, status in enumerate(statuses, 1):
            proxy.status = status
            with self.subTest(status):
                Client(proxy.address, NODES[0]).queue(self.name).push("x")
                self.assertEqual(Client(proxy.address, NODES[0]).cache.incr(self.name), count)
        self.assertEqual(self.counts(), {"ready": len(statuses)})

    def test_a_write_that_may_have_passed_the_proxy_is_not_repeated_if_the_caller_forbids_it(self) -> None:
        proxy = self.proxy(always("/v1/cache/", Fault.REFUSE))
        for status in (200, 500):
            proxy.status = status
            with self.subTest(status), self.assertRaises(Error) as failed:
                Client(proxy.address, NODES[0]).ask("POST", f"/v1/cache/incr/{self.name}", repeat=False)
            self.assertEqual((failed.exception.outcome, self.cache.get(self.name)), ("unknown", None))

    def test_a_call_fails_at_once_if_no_address_leads_to_a_node(self) -> None:
        proxy = self.proxy(always("", Fault.REFUSE))
        proxy.status = 404
        for addresses in ((proxy.address, self.nowhere()), (self.nowhere(), proxy.address)):
            with self.assertRaisesRegex(Error, "status 404"):
                aside(Client(addresses, timeout=LEASE).lock("x").acquire).result(LONG)

    def test_the_status_of_a_page_decides_nothing(self) -> None:
        proxy = self.proxy(always("", Fault.REFUSE))
        client = Client(proxy.address, timeout=LEASE)
        for status in (200, 204, 302, 304, 410, 412, 423):
            proxy.status = status
            for call in (client.lock("x").acquire, lambda: client.cache.set("x", "x"), lambda: client.ask("GET", "/readyz")):
                with self.subTest(status), self.assertRaises(Error) as refused:
                    aside(call).result(LONG)
                self.assertEqual((type(refused.exception), refused.exception.code), (Error, "unexpected"))


class Alarms(Case):
    def test_the_timeout_of_a_signal_handler_ends_a_wait(self) -> None:
        with self.client.lock(self.name):
            program = self.program("""
                import functools
                def ring(text, *_):
                    raise TimeoutError(text)
                def forgetful(number, frame):
                    del number, frame
                    raise TimeoutError("second")
                for handler in (functools.partial(ring, "first"), forgetful):
                    signal.signal(signal.SIGALRM, handler)
                    signal.alarm(1)
                    try:
                        client.lock(name).acquire()
                    except TimeoutError as error:
                        print(error)
            """)
            self.assertEqual([program.line(), program.line()], ["first", "second"])
