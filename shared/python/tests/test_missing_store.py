"""The error of a call names the cause if the nodes cannot reach their Redis."""

from __future__ import annotations

import asyncio

from own_node import start_node
from proxy import Fault, always
from support import Case

from dsync_client import Client, Unavailable
from dsync_client.aio import AsyncClient


class MissingStore(Case):
    def start_without_redis(self, role: str) -> tuple[str, str]:
        """Returns the address of the node, and the cause that it reports."""
        redis = self.nowhere()
        host, port = redis.split(":")
        return start_node(self, role, STORE="redis", REDIS_HOST=host, REDIS_PORT=port), f"Redis at {redis} cannot be reached"

    def test_both_clients_name_the_cause(self) -> None:
        node, cause = self.start_without_redis("queue")
        with Client(node, self.nowhere(), timeout=2) as client:
            self.assertRaisesRegex(Unavailable, cause, client.queue("q").push, "x")
        with self.assertRaisesRegex(Unavailable, cause):
            asyncio.run(AsyncClient(node, timeout=2).queue("q").push("x"))

    def test_a_node_that_forwards_the_request_names_the_cause_too(self) -> None:
        queue_node, cause = self.start_without_redis("queue")
        with Client(start_node(self, "lock", CLUSTER_ADDRESSES=queue_node)) as client:
            self.until(lambda: len(client.ask("GET", "/v1/cluster/status").document["items"]) == 2)
            self.assertRaisesRegex(Unavailable, cause, client.with_timeout(6).queue("q").push, "x")

    def test_a_frozen_node_is_asked_for_the_cause_only_once(self) -> None:
        proxy = self.proxy(always("/", Fault.HANG))
        with Client(proxy.address, timeout=1) as client:
            self.assertRaisesRegex(Unavailable, "timed out$", client.queue("q").push, "x")
        self.assertEqual((proxy.count("/node/info"), proxy.count("/cluster/status")), (1, 0))
