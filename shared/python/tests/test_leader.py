"""A busy client sends its queue requests to the leader."""

from __future__ import annotations

import unittest

from support import NODES, Case

from dsync_client import Client
from dsync_client._leader import ASK_AGAIN, STREAK, LeaderFinder


class Finding(unittest.TestCase):
    def test_each_node_is_asked_once_and_one_that_fails_is_avoided(self) -> None:
        finder = LeaderFinder(3)
        self.assertIsNone(finder.next_to_ask(1, 0))
        for _ in range(STREAK):
            finder.served_by("c")
        self.assertEqual([finder.next_to_ask(1, 0) for _ in range(4)], [1, 2, 0, None])
        finder.named(2, "c")
        self.assertEqual(finder.leader, 2)
        finder.failed(2, 10)
        self.assertEqual((finder.leader, finder.next_to_ask(2, 11)), (None, None))
        self.assertEqual(finder.next_to_ask(2, 11 + ASK_AGAIN), 2)


class Following(Case):
    def test_requests_leave_the_first_address_unless_it_serves_them(self) -> None:
        def name_of(address: str) -> str:
            with Client(address) as client:
                return str(client.ask("GET", "/readyz").headers["dsync-served-by"])

        for first in range(min(2, len(NODES))):
            addresses = NODES[first:] + NODES[:first]
            with Client(*addresses) as client:
                for _ in range(STREAK + len(NODES) + 2):
                    answer = client.ask("POST", f"/v1/queue/pop/{self.name}")
                names, leader = list(map(name_of, addresses)), answer.headers["dsync-served-by"]
                self.assertEqual(client._nodes._idle[-1].at, names.index(leader) if leader in names else 0)
                self.assertEqual(client._nodes._first, 0, "other roles keep their node")
