"""Upgrades a cluster of the latest release one node at a time while a client writes, as docs/operate/upgrade.md says."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from cases import EXIT_CONFLICT, NEW, OLD, ROLES, UpgradeCase
from clusters import Cluster, until


class Client:
    """Uses every role in a loop, with the dsctl of the release. None of its calls may fail."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.stopped = Event()
        # Each round has one entry.
        self.tokens: list[int] = []

    def run(self) -> None:
        try:
            while not self.stopped.wait(0.02):
                number = len(self.tokens)
                token = self._cluster.ask(OLD, f"lock acquire client/{number} --ttl 1h --owner client")["token"]
                self._cluster.ask(OLD, f"queue push client {number}")
                count = self._cluster.ask(OLD, "cache incr client")["number"]
                assert int(count) == number + 1, f"increment {number + 1} returned {count}"
                self.tokens.append(int(token))
        finally:
            self.stopped.set()

    def wait_for_a_whole_round(self) -> None:
        wanted = len(self.tokens) + 2
        until("the client is served", lambda: self.stopped.is_set() or len(self.tokens) >= wanted)


@contextmanager
def running_client(cluster: Cluster) -> Iterator[Client]:
    client = Client(cluster)
    with ThreadPoolExecutor() as threads:
        ended = threads.submit(client.run)
        try:
            yield client
        finally:
            client.stopped.set()
        ended.result()


class OnRaft(UpgradeCase):
    def assert_client_lost_nothing(self, cluster: Cluster, client: Client) -> None:
        rounds = len(client.tokens)
        self.assertEqual(client.tokens, sorted(set(client.tokens)))
        locks = cluster.ask(NEW, "lock list --prefix client/")["items"]
        self.assertEqual(sorted(int(lock["token"]) for lock in locks), client.tokens)
        jobs = cluster.ask(NEW, f"queue pop client -n {rounds + 1}")["items"]
        self.assertEqual([int(job["payload"]) for job in jobs], list(range(rounds)))
        self.assertEqual(int(cluster.ask(NEW, "cache get client")["value"]), rounds)

    def test_nodes_are_replaced_and_can_go_back_until_the_upgrade_is_finished(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            with running_client(cluster) as client:

                def replace(programs: Path, *numbers: int) -> None:
                    for number in numbers:
                        cluster.replace(programs, number)
                        client.wait_for_a_whole_round()

                for upgraded in (), (1, 2):
                    replace(NEW, *upgraded)
                    refused = cluster.run(NEW, "cluster", "upgrade", "--finish")
                    self.assertEqual(refused.returncode, EXIT_CONFLICT, refused.stderr)
                    self.assertIn("node-3 runs an earlier version", refused.stderr)
                replace(NEW, 3)
                self.assertEqual(self.unfinished_roles(cluster), set(ROLES))
                self.write(cluster, NEW, "unfinished")

                replace(OLD, 3, 2, 1)
                self.assert_kept(cluster, OLD, "unfinished")
                self.write(cluster, OLD, "back")

                replace(NEW, 1, 2, 3)
                self.finish(cluster)
                client.wait_for_a_whole_round()
            self.write(cluster, NEW, "finished")
            self.assert_client_lost_nothing(cluster, client)
            for name in self.tokens:
                self.assert_kept(cluster, NEW, name)
            cluster.stop(1)
            self.assert_release_refuses_the_data(cluster, 1)


class FullCache(UpgradeCase):
    def test_a_declared_cache_takes_every_write_and_no_other_key_is_lost(self) -> None:
        long_key = "template:" + "x" * 2000
        with Cluster(3, on_redis=False) as cluster:
            cluster.settings = {"CACHE_MEMORY_BYTES": "1MiB", "CACHE_EVICT": "1"}
            self.found(cluster)

            def overflow(programs: Path, number: int) -> None:
                pages = [f"SETEX page{programs == NEW}{number}:{page} 600 {'x' * 10_000}" for page in range(150)]
                self.assertEqual(cluster.pipe(programs, number, ["SELECT 1", *pages]), ["OK"] * 151)

            # The list keeps the release from evicting in database 0.
            cluster.pipe(OLD, 1, ["RPUSH jobs 1", "SETEX revoked 600 1", f"SET {long_key} kept"])
            overflow(OLD, 1)
            for number in cluster.numbers:
                cluster.replace(NEW, number)
                # A new leader writes beside the old nodes.
                cluster.run(NEW, "raft", "transfer", "node-1", "--role", "cache")
                overflow(NEW, number)
            self.finish(cluster)
            self.assertEqual(cluster.pipe(NEW, 1, ["LPOP jobs"]), ["1"])
            for number in cluster.numbers:
                overflow(NEW, number)
            replies = cluster.pipe(NEW, 2, ["GET revoked", f"GET {long_key}", f"APPEND {long_key} !", "KEYS template:*"])
            self.assertEqual(replies, ["1", "kept", "5", long_key])
            self.assert_kept(cluster, NEW, "before")

            # Nodes that have lost track of their data do not become a second cluster.
            cluster.stop()
            for number in cluster.numbers:
                cluster.wipe(number)
            cluster.start(NEW)
            self.assertIn("nothing was founded", cluster.run(NEW, "cluster", "init").stderr)


class OnRedis(OnRaft):
    on_redis = True
