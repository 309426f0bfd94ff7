"""A wait keeps its place when nodes and proxies fail, and leaves nothing behind."""

from __future__ import annotations

import json
import signal
import time

from proxy import CUT_AFTER, Fault, always, once
from support import LEASE, LONG, NODES, Case, aside

from dsync_client import Client, Lock, Unavailable


class Waits(Case):
    def setUp(self) -> None:
        super().setUp()
        self.first = self.client.lock(self.name, ttl=LEASE).acquire()

    def assert_granted(self, lock: Lock) -> None:
        """It has the whole lease, and nothing else holds or waits."""
        (holder,) = self.shown("holders")
        self.assertEqual((int(holder["token"]), self.shown("waiters")), (lock.token, []))
        self.assertGreater(holder["expires_in_ms"], LEASE * 500)
        lock.release()


class Failures(Waits):
    def test_a_waiter_whose_node_dies_does_not_stand_behind_itself(self) -> None:
        dying = self.proxy()
        waiter = aside(Client(dying.address, *NODES).lock(self.name, ttl=LEASE).acquire)
        self.until(lambda: self.shown("waiters"))
        dying.down()
        self.first.release()
        self.assert_granted(waiter.result(LONG))

    def test_a_grant_whose_answer_is_lost_is_found_again(self) -> None:
        self.first.release()
        dying = self.proxy(always("acquire", Fault.DIE))
        self.assert_granted(Client(dying.address, *NODES).lock(self.name, ttl=LEASE, wait=0).acquire())

    def test_a_waiter_whose_node_hangs_keeps_its_place(self) -> None:
        hanging, other = self.proxy(always("ticket", Fault.HANG)), self.proxy()
        waiter = aside(Client(hanging.address, other.address).lock(self.name, ttl=LEASE).acquire)
        self.until(lambda: other.count("ticket"))
        self.first.release()
        self.assert_granted(waiter.result(LONG))
        self.assertEqual(other.count("acquire"), 0)


class Proxies(Waits):
    def test_a_wait_is_made_of_requests_that_a_proxy_does_not_cut(self) -> None:
        proxy = self.proxy(always("", Fault.CUT))
        waiter = aside(Client(proxy.address).lock(self.name, ttl=LEASE).acquire)
        time.sleep(CUT_AFTER + 1)
        self.first.release()
        self.assert_granted(waiter.result(LONG))
        self.assertEqual(proxy.count("acquire"), 1)

    def test_a_waiter_whose_place_has_ended_asks_again(self) -> None:
        proxy = self.proxy(always("ticket", Fault.REFUSE))
        waiter = aside(Client(proxy.address, timeout=LONG).lock(self.name, ttl=5).acquire)
        self.until(lambda: proxy.count("ticket"))
        self.until(lambda: not self.shown("waiters"))
        proxy.rule = None
        self.until(lambda: self.shown("waiters"))
        self.first.release()
        waiter.result(LONG).release()


class Departures(Waits):
    def test_ctrl_c_leaves_the_line(self) -> None:
        proxy = self.proxy()
        program = self.program(f"Client({proxy.address!r}).lock(name, ttl={LEASE}).acquire()")
        self.until(lambda: self.shown("waiters"))
        program.signal(signal.SIGINT)
        program.code()
        self.assertEqual(self.shown("waiters"), [])

    def test_ctrl_c_at_the_moment_of_the_grant_gives_it_back(self) -> None:
        self.first.release()
        proxy = self.proxy(once("acquire", Fault.HOLD_ANSWER))
        program = self.program(f"lock = Client({proxy.address!r}).lock(name, ttl={LEASE}).acquire(); input()")
        self.until(lambda: self.shown("holders"))
        program.signal(signal.SIGINT)
        program.code()
        self.assertEqual(self.shown("holders"), [])

    def test_a_grant_that_was_never_heard_of_is_given_back_when_a_node_answers_again(self) -> None:
        self.first.release()
        proxy = self.proxy(once("acquire", Fault.DIE))
        with self.assertRaises(Unavailable) as failed:
            Client(proxy.address).lock(self.name, ttl=LEASE, wait=0).acquire()
        self.assertEqual((failed.exception.outcome, len(self.shown("holders"))), ("unknown", 1))
        proxy.up()
        self.until(lambda: not self.shown("holders"))

    def test_a_release_that_failed_is_made_when_a_node_answers_again(self) -> None:
        self.first.release()
        proxy = self.proxy()
        lock = Client(proxy.address, timeout=2).lock(self.name, ttl=LEASE).acquire()
        proxy.down()
        self.assertRaises(Unavailable, lock.release)
        proxy.up()
        self.until(lambda: not self.shown("holders"))


class Deaths(Waits):
    def test_a_dead_waiter_behind_a_proxy_gets_only_a_short_lease(self) -> None:
        proxy = self.proxy()
        program = self.program(f"Client({proxy.address!r}).lock(name, ttl={LEASE}).acquire()")
        self.until(lambda: self.shown("waiters") and proxy.count("ticket"))
        program.end()
        self.assertTrue(proxy.closed.wait(LONG))
        self.first.release()
        self.assertEqual([holder for holder in self.shown("holders") if holder["expires_in_ms"] > 10_000], [])

    def test_a_grant_gets_its_lease_only_when_its_waiter_has_heard_of_it(self) -> None:
        proxy = self.proxy(always("renew", Fault.HANG))
        self.program(f"lock = Client({proxy.address!r}).lock(name, ttl={LEASE}).acquire(); input()")
        self.until(lambda: proxy.count("ticket"))
        self.first.release()
        self.until(lambda: proxy.count("renew"))
        self.assertTrue(all(json.loads(one.body)["confirm"] for one in proxy.seen if "ticket" in one.target))
        self.assertEqual(json.loads(proxy.seen[-1].body)["ttl_ms"], LEASE * 1000)


class Renewals(Waits):
    def test_a_renewal_that_hangs_at_a_load_balancer_costs_no_lock(self) -> None:
        self.first.release()
        balancer = self.proxy(once("renew", Fault.HANG))
        with Client(balancer.address).lock(self.name, ttl=9) as lock:
            self.until(lambda: balancer.count("renew") > 1 or lock.lost.is_set())
            self.until(lambda: self.shown("holders")[0]["expires_in_ms"] > 6000)
            lock.check()

    def test_a_conversion_whose_answer_is_lost_is_followed(self) -> None:
        self.first.release()
        proxy = self.proxy(once("convert", Fault.DIE))
        with Client(proxy.address).lock(self.name, shared=True, ttl=LEASE) as lock:
            self.assertRaises(Unavailable, lock.convert, "exclusive")
            proxy.up()
        self.assertEqual(self.shown("holders"), [])
        first, last = (json.loads(one.body)["token"] for one in proxy.seen if "release" in one.target)
        self.assertGreater(int(last), int(first))
