"""Upgrades clusters of 0.1.4 on both stores by stopping all nodes, and goes back, as docs/operate/upgrade.md says."""

import signal
import subprocess
import tempfile
import time
import unittest

from cases import EXIT_NOT_FOUND, NEW, OLD, UpgradeCase
from clusters import Cluster, until

# The number of first starts that are killed on each store.
KILLS = 18
REMOVED_SETTINGS = ("WRITE_POLICY", "CACHE_MAX_DIRTY_MS", "CACHE_BYTES", "CACHE_ENTRIES", "CACHE_POLICY")


class Settings(unittest.TestCase):
    def test_each_removed_setting_gives_one_warning(self) -> None:
        with tempfile.TemporaryDirectory() as home:
            variables = {"HOME": home, "NODE_TYPE": "all"} | dict.fromkeys(REMOVED_SETTINGS, "1")
            command = [str(NEW / "dsd"), "--check-config"]
            ended = subprocess.run(command, env=variables, cwd=home, capture_output=True, text=True, check=True)
        for name in REMOVED_SETTINGS:
            self.assertEqual(ended.stderr.count(f"{name} no longer has an effect"), 1, ended.stderr)


class OnRaft(UpgradeCase):
    def test_the_upgrade_keeps_all_data_and_both_ways_back_work(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.ask(OLD, "backup before-upgrade.backup")
            cluster.stop()
            cluster.save_files()

            cluster.start(NEW)
            cluster.wait_for_conversion(NEW)
            self.assert_kept(cluster, NEW, "before")
            self.write(cluster, NEW, "after")
            # A cache that was in Redis has a new Raft group, which starts at the latest format.
            self.assertEqual(self.unfinished_roles(cluster), {"lock", "queue"} if self.on_redis else {"lock", "queue", "cache"})
            self.finish(cluster)
            self.assert_kept(cluster, NEW, "before")
            cluster.ask(NEW, "doctor cluster health --wait 60s")
            cluster.stop()

            self.assert_release_refuses_the_data(cluster, 1)

            cluster.restore_files()
            cluster.start(OLD)
            cluster.wait_for_all(OLD)
            self.assert_rolled_back(cluster, then_write="copied")
            cluster.stop()

            cluster.restore_redis()
            cluster.found(OLD)
            cluster.ask(OLD, "restore before-upgrade.backup --yes")
            self.assert_rolled_back(cluster, then_write="restored")

    def test_one_new_node_waits_and_can_go_back(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.stop(3)
            cluster.start(NEW, 3)
            until("the new node says why it waits", lambda: "which run an older version" in cluster.log(3))
            self.write(cluster, OLD, "beside", at=[1, 2])

            for programs, nodes in (OLD, [3]), (NEW, [1, 2]):
                refused = cluster.run(programs, "lock", "list", at=nodes, timeout=3)
                self.assertNotEqual(refused.returncode, 0)
                self.assertIn("upgrade", refused.stderr)

            cluster.stop(3)
            cluster.start(OLD, 3)
            cluster.wait_for_all(OLD)
            # From here on, every majority includes the node that went back.
            cluster.stop(1)
            self.write(cluster, OLD, "back", at=[2, 3])
            for name in self.tokens:
                self.assert_kept(cluster, OLD, name, at=[3])

    def test_the_doctor_follows_an_upgrade_of_one_node_at_a_time(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.stop(1)
            cluster.start(NEW, 1)
            until("the new node says why it waits", lambda: "which run an older version" in cluster.log(1))
            report = cluster.run(NEW, "doctor", "cluster", "health", at=[1]).stdout
            self.assertIn("upgrade every node that runs the older version", report)
            self.assertNotIn("recovery.md", report)

            # A node reports refusals only once they have gone on for ten seconds.
            time.sleep(11)
            for number in 2, 3:
                cluster.stop(number)
                cluster.start(NEW, number)
            cluster.wait_for_conversion(NEW)
            self.assertNotIn("keeps being refused", cluster.run(NEW, "doctor", "cluster", "health").stdout)

    def test_an_empty_new_node_says_that_old_nodes_cannot_give_it_data(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.stop(3)
            cluster.wipe(3)
            cluster.start(NEW, 3)
            until("the new node says why it waits", lambda: "cannot copy it from the older version" in cluster.log(3))

    def test_nodes_that_are_killed_in_their_first_start_lose_nothing(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.stop()
            cluster.save_files()
            for attempt in range(KILLS):
                # The log marks the steps of a start, however fast the machine is.
                step = ("", "leader", "is upgraded to the new format")[attempt % 3]
                self.kill_after(cluster, step, lines=1 + attempt // 3 % 3)
                cluster.start(NEW)
                cluster.wait_for_conversion(NEW)
                self.assert_kept(cluster, NEW, "before")
                self.write(cluster, NEW, f"after-{attempt}")
                cluster.stop(how=signal.SIGKILL)
                cluster.restore_files()

    def kill_after(self, cluster: Cluster, step: str, lines: int) -> None:
        """Starts the new nodes, and kills them once their logs have so many lines with `step`."""

        def count() -> int:
            return sum(step in line for number in cluster.numbers for line in cluster.log(number).splitlines())

        cluster.start(NEW)
        until(f"{lines} lines have {step!r}", lambda: count() >= lines, pause=0.001)
        cluster.stop(how=signal.SIGKILL)


class OnRedis(OnRaft):
    on_redis = True

    def test_locks_and_queues_serve_until_the_cache_is_founded(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.stop()
            cluster.start(NEW)
            until("the log names the step", lambda: "it founds only the missing roles" in cluster.log(1))
            cluster.ask(NEW, f"lock validate before --token {self.tokens['before']}")
            cluster.ask(NEW, "queue push meanwhile job")
            self.assertNotIn(cluster.run(NEW, "cache", "get", "before", timeout=2).returncode, (0, EXIT_NOT_FOUND))

            cluster.wait_for_conversion(NEW)
            self.assert_kept(cluster, NEW, "before")

    def test_an_old_node_that_slept_through_the_upgrade_loses_nothing(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.send(signal.SIGSTOP, 3)
            cluster.stop(1, 2)
            cluster.start(NEW, 1, 2)
            until("the new nodes listen", lambda: all("event=node-started" in cluster.log(number) for number in (1, 2)))
            cluster.ask(NEW, "queue push after job --id a", at=[1, 2])

            cluster.send(signal.SIGCONT, 3)
            late_push = cluster.run(OLD, "queue", "push", "after", "late", "--id", "b", at=[3], timeout=2)
            self.assertNotEqual(late_push.returncode, 0)
            self.assertEqual(cluster.ask(NEW, "queue stats after", at=[1, 2])["ready"], 1)
            # The cache cannot be founded while this node is old, so the import must find what it still accepts.
            late_set = cluster.run(OLD, "cache", "set", "after", "late", at=[3], timeout=2)

            cluster.stop(3, how=signal.SIGKILL)
            cluster.start(NEW, 3)
            cluster.wait_for_conversion(NEW)
            self.assert_kept(cluster, NEW, "before")
            if late_set.returncode == 0:
                self.assertEqual(cluster.ask(NEW, "cache get after")["value"], "late")
