"""What the tests of upgrades share. OLD_PROGRAMS and NEW_PROGRAMS are folders with dsd and dsctl."""

import os
import unittest
from collections.abc import Iterable
from pathlib import Path

from clusters import Cluster

OLD, NEW = (Path(os.environ[name]).resolve() for name in ("OLD_PROGRAMS", "NEW_PROGRAMS"))
EXIT_NOT_FOUND, EXIT_CONFLICT = 66, 73
ROLES = ("lock", "queue", "cache")


class UpgradeCase(unittest.TestCase):
    on_redis = False

    def setUp(self) -> None:
        self.tokens: dict[str, int] = {}

    def found(self, cluster: Cluster) -> None:
        cluster.found(OLD)
        self.write(cluster, OLD, "before")

    def write(self, cluster: Cluster, programs: Path, name: str, at: Iterable[int] = ()) -> None:
        """Stores a lock, a job and a value under that name."""
        token = int(cluster.ask(programs, f"lock acquire {name} --ttl 1h --owner ann", at)["token"])
        self.assertGreater(token, max(self.tokens.values(), default=0))
        self.tokens[name] = token
        cluster.ask(programs, f"queue push {name} job-{name} --id a", at)
        cluster.ask(programs, f"cache set {name} value-{name}", at)

    def assert_kept(self, cluster: Cluster, programs: Path, name: str, at: Iterable[int] = ()) -> None:
        cluster.ask(programs, f"lock validate {name} --token {self.tokens[name]}", at)
        self.assertEqual(cluster.ask(programs, f"queue job show {name} a", at)["payload"], f"job-{name}")
        self.assertEqual(cluster.ask(programs, f"cache get {name}", at)["value"], f"value-{name}")

    def assert_rolled_back(self, cluster: Cluster, then_write: str) -> None:
        self.assert_kept(cluster, OLD, "before")
        for words in ("queue", "job", "show", "after", "a"), ("cache", "get", "after"):
            self.assertEqual(cluster.run(OLD, *words).returncode, EXIT_NOT_FOUND, words)
        self.write(cluster, OLD, then_write)

    def unfinished_roles(self, cluster: Cluster, at: Iterable[int] = ()) -> set[str]:
        return {role["role"] for role in cluster.ask(NEW, "cluster upgrade", at)["items"] if not role["finished"]}

    def finish(self, cluster: Cluster, at: Iterable[int] = ()) -> None:
        cluster.ask(NEW, "cluster upgrade --finish", at)
        self.assertEqual(self.unfinished_roles(cluster, at), set())

    def assert_release_refuses_the_data(self, cluster: Cluster, number: int) -> None:
        cluster.start(OLD, number)
        self.assertNotEqual(cluster.exit_code(number), 0, cluster.log(number))
        self.assertIn("later version", cluster.log(number))
