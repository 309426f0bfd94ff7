"""Addresses, connections, repetitions and errors."""

from __future__ import annotations

import copy
import multiprocessing
import os
import pickle
import ssl
import sys
from unittest import mock

from proxy import Fault, always, once
from support import LEASE, LONG, NODES, Case, aside

import dsync_client as dsync
from dsync_client import Client, Error, NotAcquired, Unavailable


class Settings(Case):
    def test_nodes_are_given_in_any_usual_way(self) -> None:
        gone = self.nowhere()
        for client in (Client(gone, *NODES), Client(f"{gone}, {NODES[0]}"), Client([gone, f"http://{NODES[0]}/"])):
            self.assertIsNone(client.cache.get(self.name))
        self.assertEqual(repr(Client("a:1,https://b", "[::1]:2")), "Client('http://a:1', 'https://b:443', 'http://[::1]:2')")
        for wrong in ("", "a:b", "ftp://a:1", "a b:1", "ann:secret@a:1"):
            with self.assertRaises(ValueError) as refused:
                Client(wrong)
            self.assertNotIn("secret", str(refused.exception))
        with self.assertWarnsRegex(UserWarning, "no port"):
            Client("localhost")

    def test_the_variables_of_dsctl_are_read(self) -> None:
        variables = {"DSCTL_ENDPOINTS": ",".join(NODES), "DSCTL_TIMEOUT": "1m30s", "DSCTL_OWNER": "ci"}
        with mock.patch.dict(os.environ, variables, clear=True):
            client = Client.from_env()
            self.assertEqual((client.timeout, client.owner, client.cache.get(self.name)), (90, "ci", None))
            self.assertEqual(Client.from_env(timeout=2).timeout, 2)
            for text, seconds in [("7", 7), (".5s", 0.5), ("1w", 604800), ("2 Hours", 7200), ("1h 30min", 5400)]:
                os.environ["DSCTL_TIMEOUT"] = text
                self.assertEqual(Client.from_env().timeout, seconds)
            for text in ("soon", "1h30", "5M", "1y"):
                os.environ["DSCTL_TIMEOUT"] = text
                self.assertRaisesRegex(ValueError, "DSCTL_TIMEOUT", Client.from_env)
            del os.environ["DSCTL_ENDPOINTS"]
            self.assertRaisesRegex(ValueError, "DSCTL_ENDPOINTS", Client.from_env)

    def test_a_token_is_taken_as_a_file_has_it_and_is_never_shown(self) -> None:
        client = Client(*NODES, token="\ufeffdsync-writer-abc\r\n")
        with self.assertRaises(ValueError) as refused:
            Client(*NODES, token="dsync-writer-abc\ndsync-writer-def")
        self.assertNotIn("dsync-writer", f"{refused.exception} {client!r} {client.cache!r}")

    def test_a_token_means_https_unless_the_address_says_http(self) -> None:
        self.assertEqual(repr(Client("a:1", "http://b:1", token="dsync-writer-abc")), "Client('https://a:1', 'http://b:1')")

    def test_plain_http_loads_no_certificates(self) -> None:
        with mock.patch.object(ssl.SSLContext, "load_default_certs") as load:
            Client(*NODES).cache.get(self.name)
        load.assert_not_called()


class Connections(Case):
    def test_a_connection_that_was_closed_is_not_used(self) -> None:
        proxy = self.proxy(always("incr", Fault.CLOSE))
        with Client(proxy.address) as client:
            self.assertEqual(client.cache.incr(self.name), 1)
            self.assertTrue(proxy.closed.wait(LONG))
            self.assertEqual(client.cache.incr(self.name), 2)

    def test_each_process_has_connections_of_its_own(self) -> None:
        keys = [self.name + one for one in "abc"]
        for key in keys:
            self.cache.set(key, key)

        def read(key: str) -> None:
            sys.exit(any(self.cache.get(key) != key.encode() for _ in range(100)))

        children = [multiprocessing.get_context("fork").Process(target=read, args=(key,), daemon=True) for key in keys]
        for child in children:
            child.start()
        for child in children:
            child.join(LONG)
        self.assertEqual([child.exitcode for child in children], [0, 0, 0])


class TimeLimits(Case):
    def test_a_call_fails_at_once_if_every_node_refuses(self) -> None:
        first, second = self.nowhere(), self.nowhere()
        with self.assertRaises(Unavailable) as failed:
            aside(lambda: Client(first, second).ask("GET", "/v1/lock/list", within=LEASE)).result(LONG)
        self.assertRegex(str(failed.exception), f"{first}: .*refused; {second}: .*refused")
        client = Client(first, second, timeout=LEASE)
        for call in (client.lock("x").acquire, client.queue("x").pop, lambda: client.cache.incr("x")):
            with self.assertRaises(Unavailable) as failed:
                aside(call).result(LONG)
            self.assertEqual(failed.exception.outcome, "none")

    def test_the_caller_sets_the_time_limit(self) -> None:
        hanging = self.proxy(always("", Fault.HANG))
        hasty = Client(hanging.address, timeout=LEASE).with_timeout(0.2)
        for call in (lambda: hasty.cache.get("x"), lambda: hasty.cache.set("x", "1"), hasty.lock(self.name, ttl=1).acquire):
            self.assertRaises(Unavailable, aside(call).result, LONG)


class Repetitions(Case):
    def test_a_request_is_repeated_only_while_the_nodes_know_it(self) -> None:
        deaf = Client(self.proxy(always("pop", Fault.LOSE_ANSWER)).address)
        for text in "abc":
            self.queue.push(text)
        for named in (True, False):
            with self.assertRaises(Unavailable) as failed:
                deaf.ask("POST", f"/v1/queue/pop/{self.name}", {"ack": "true"}, within=20, named=named)
            self.assertEqual(failed.exception.outcome, "unknown")
        self.assertEqual([job.text for job in self.queue.pop(3)], ["c"])

    def test_a_refusal_after_a_lost_answer_does_not_say_that_nothing_happened(self) -> None:
        client = Client(self.proxy(once("pop", Fault.LOSE_ANSWER)).address)
        for outcome in ("unknown", "none"):
            with self.assertRaises(Error) as failed:
                client.ask("POST", f"/v1/queue/pop/{self.name}", {"max": "many"})
            self.assertEqual((failed.exception.retryable, failed.exception.outcome), (False, outcome))

    def test_ask_uses_the_key_of_its_caller_and_none_where_nodes_refuse_it(self) -> None:
        for _ in range(2):
            answer = self.client.ask("POST", f"/v1/queue/push/{self.name}", body=b"x", headers={"idempotency-key": self.name})
        self.assertIsInstance(answer, dsync.Answer)
        self.assertEqual(self.client.ask("POST", f"/v1/queue/purge/{self.name}", {"confirm": self.name}).document["jobs"], 1)


class Errors(Case):
    def test_errors_are_copied_and_pickled(self) -> None:
        with self.client.lock(self.name), self.assertRaises(NotAcquired) as refused:
            self.client.lock(self.name, wait=0).acquire()
        error = refused.exception
        for twin in (copy.copy(error), copy.deepcopy(error), pickle.loads(pickle.dumps(error))):
            self.assertEqual((type(twin), str(twin), vars(twin)), (NotAcquired, str(error), vars(error)))
