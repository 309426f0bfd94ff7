"""A cluster with a secret. DSYNC_DSD and DSYNC_DSCTL name the programs, and DSYNC_PORT a free port."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

from support import LONG, NODES

import dsync_client as dsync
from dsync_client import Client, Error
from dsync_client.aio import AsyncClient

NODE = f"127.0.0.1:{os.environ['DSYNC_PORT']}"


class Secrets(unittest.TestCase):
    folder: Path
    ca: Path
    token: str
    authority: str

    @classmethod
    def setUpClass(cls) -> None:
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = Path(folder.name)
        cls.dsctl("init", "--secret", "secret", "--no-context")
        settings = {"NODE_ID": "one", "NODE_TYPE": "lock", "NODE_PORT": os.environ["DSYNC_PORT"], "CLUSTER_SECRET_FILE": "secret"}
        (cls.folder / "node.env").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        command = [os.environ["DSYNC_DSD"], "--env-file", "node.env"]
        node = subprocess.Popen(command, cwd=cls.folder, env={}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        cls.addClassCleanup(node.wait)
        cls.addClassCleanup(node.kill)
        cls.ca, end = cls.folder / "dsync.pem", time.monotonic() + LONG
        while not (pem := cls.dsctl("ca", CLUSTER_SECRET_FILE="secret")):
            assert time.monotonic() < end and node.poll() is None, "the node does not start"
            time.sleep(0.1)
        cls.ca.write_text(pem)
        access = json.loads(cls.dsctl("context", "export", CLUSTER_SECRET_FILE="secret"))["access"]
        cls.token, cls.authority = access["token"], access["authorities"][0]

    @classmethod
    def dsctl(cls, *arguments: str, **variables: str) -> str:
        command, variables = [os.environ["DSYNC_DSCTL"], "-e", NODE, *arguments], {"HOME": str(cls.folder), **variables}
        return subprocess.run(command, cwd=cls.folder, env=variables, capture_output=True, text=True, timeout=LONG).stdout

    def test_a_ca_means_https(self) -> None:
        with Client(NODE, token=self.token, ca=self.ca).lock("ca") as lock:
            lock.check()
        with self.assertRaises(Error) as refused:
            Client(NODE, ca=self.ca).holders("ca")
        self.assertEqual(refused.exception.status, 401)

    def test_a_client_without_a_token_is_told_what_to_pass(self) -> None:
        with self.assertRaisesRegex(Error, "^the response lacks the header Dsync-Request-Id: status 400: .*`token` and `ca`"):
            Client(NODE).holders("plain")

    def test_the_variables_of_dsctl_are_enough(self) -> None:
        authorities = f"sha256:{'A' * 43}, {self.authority}"
        variables = {"DSCTL_ENDPOINTS": NODE, "DSCTL_TOKEN": self.token, "DSCTL_AUTHORITY": authorities}
        with mock.patch.dict(os.environ, variables, clear=True), Client.from_env().lock("variables") as lock:
            lock.check()

    def test_a_node_that_is_not_trusted_is_not_taken_for_one_that_is_down(self) -> None:
        clients = (
            Client(f"https://{NODE}", token=self.token),
            Client(NODE, token=self.token, authority=f"sha256:{'A' * 43}"),
            # It has no secret.
            Client(NODES[0], token=self.token, ca=self.ca),
        )
        for client in clients:
            with self.assertRaises(dsync.Untrusted) as refused:
                client.lock("untrusted").acquire()
            self.assertEqual((refused.exception.outcome, refused.exception.retryable), ("none", False))

    def test_asyncio_trusts_the_same(self) -> None:
        async def hold(client: AsyncClient) -> None:
            async with client, client.lock("asyncio", note="n" * 200) as lock:
                await lock.check()
                # More than one record of TLS.
                with self.assertRaises(Error) as refused:
                    await client.ask("POST", "/v1/lock/acquire/long", body=b"x" * 200_000)
                self.assertGreaterEqual(refused.exception.status, 400)

        asyncio.run(hold(AsyncClient(NODE, token=self.token, ca=self.ca)))
        asyncio.run(hold(AsyncClient(NODE.replace("127.0.0.1", "localhost"), token=self.token, authority=self.authority)))
        for client in (
            AsyncClient(f"https://{NODE}", token=self.token),
            AsyncClient(NODE, token=self.token, authority=f"sha256:{'A' * 43}"),
            AsyncClient(NODES[0], token=self.token, ca=self.ca),
        ):
            self.assertRaises(dsync.Untrusted, asyncio.run, hold(client))

    def test_a_file_without_certificates_is_named(self) -> None:
        self.assertRaisesRegex(FileNotFoundError, "missing.pem", Client, NODE, ca=self.folder / "missing.pem")
        self.assertRaisesRegex(ValueError, "node.env", Client, NODE, ca=self.folder / "node.env")

    def test_a_file_from_windows_powershell_is_explained(self) -> None:
        file = self.folder / "utf-16.pem"
        file.write_text(self.ca.read_text(), encoding="utf-16")
        self.assertRaisesRegex(ValueError, "is UTF-16; save it as UTF-8$", Client, NODE, ca=file)
