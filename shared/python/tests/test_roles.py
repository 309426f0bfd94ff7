"""A node that knows no other role. DSYNC_DSD names the program, and DSYNC_SECOND_PORT a free port."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import tempfile

from support import NODES, Case

from dsync_client import Client, Error, Unavailable
from dsync_client.aio import AsyncClient

PORT = os.environ["DSYNC_SECOND_PORT"]
LOCKS = f"127.0.0.1:{PORT}"


def has_answered() -> bool:
    with contextlib.suppress(Unavailable):
        Client(LOCKS).ask("GET", "/v1/lock/list")
        return True
    return False


class Roles(Case):
    def test_the_next_node_is_asked_if_one_has_no_way_to_the_role(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        settings = {"NODE_ID": "alone", "NODE_TYPE": "lock", "NODE_PORT": PORT}
        node = subprocess.Popen([os.environ["DSYNC_DSD"]], cwd=folder.name, env=settings, stderr=subprocess.DEVNULL)
        self.addCleanup(node.wait)
        self.addCleanup(node.kill)
        self.until(has_answered)

        for nodes in ((LOCKS, NODES[0]), (NODES[0], LOCKS)):
            Client(*nodes).cache.set(self.name, "a")
            self.assertEqual(asyncio.run(AsyncClient(*nodes).cache.get(self.name)), b"a")
        with self.assertRaises(Error) as refused:
            Client(LOCKS).cache.get(self.name)
        self.assertEqual(refused.exception.code, "wrong_role")
        # The node that is down may have the role.
        self.assertRaises(Unavailable, Client(LOCKS, self.nowhere()).cache.get, self.name)
