"""Upgrades clusters of the latest release while nodes crash or lose their disks, and goes back to a backup."""

import signal

from cases import EXIT_CONFLICT, NEW, OLD, ROLES, UpgradeCase
from clusters import Cluster, until


class OnRaft(UpgradeCase):
    def hand_over(self, cluster: Cluster, number: int) -> None:
        """Makes a node the leader of every Raft group."""
        for role in ROLES:
            if role != "queue" or not self.on_redis:
                cluster.ask(NEW, f"raft transfer node-{number} --role {role}")

    def test_either_version_can_lead_and_serve_either_dsctl(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.replace(NEW, 1)
            for leader, other in (1, 2), (2, 1):
                self.hand_over(cluster, leader)
                for name, writer, reader in (f"old-{leader}", OLD, NEW), (f"new-{leader}", NEW, OLD):
                    self.write(cluster, writer, name, at=[leader])
                    self.assert_kept(cluster, reader, name, at=[other])

    def test_either_version_starts_on_what_a_crash_of_the_other_left(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            for name, programs in ("new", NEW), ("old", OLD):
                cluster.stop(how=signal.SIGKILL)
                cluster.start(programs)
                cluster.wait_for_all(programs)
                self.write(cluster, programs, name)
                for kept in self.tokens:
                    self.assert_kept(cluster, programs, kept)

    def test_an_empty_node_copies_the_data_from_the_other_version(self) -> None:
        for others, empty in (OLD, NEW), (NEW, OLD):
            with Cluster(3, self.on_redis) as cluster:
                self.found(cluster)
                for number in 1, 2:
                    cluster.replace(others, number)
                cluster.stop(3)
                cluster.wipe(3)
                cluster.start(empty, 3)
                cluster.wait_for_all(empty)
                self.assert_kept(cluster, empty, "before", at=[3])

    def test_an_old_node_that_is_down_keeps_the_upgrade_from_finishing(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            for number in 1, 2:
                cluster.replace(NEW, number)
            cluster.stop(3, how=signal.SIGKILL)
            self.write(cluster, NEW, "meanwhile")
            refused = cluster.run(NEW, "cluster", "upgrade", "--finish")
            self.assertEqual(refused.returncode, EXIT_CONFLICT, refused.stderr)

            cluster.start(OLD, 3)
            cluster.wait_for_all(OLD)
            self.assert_kept(cluster, OLD, "meanwhile", at=[3])

    def test_the_doctor_warns_until_the_upgrade_is_finished(self) -> None:
        with Cluster(3, self.on_redis) as cluster:

            def advises_to_finish() -> bool:
                return "dsctl cluster upgrade --finish" in cluster.run(NEW, "doctor", "cluster", "health").stdout

            self.found(cluster)
            for number in cluster.numbers:
                cluster.replace(NEW, number)
            self.assertTrue(advises_to_finish())
            self.finish(cluster)
            until("the warning is gone", lambda: not advises_to_finish())

    def test_the_release_restores_a_backup_of_an_unfinished_upgrade(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            for number in cluster.numbers:
                cluster.replace(NEW, number)
            cluster.ask(NEW, "backup unfinished.backup")
            cluster.save_redis()
            self.finish(cluster)
            self.write(cluster, NEW, "after")
            cluster.stop()

            cluster.restore_redis()
            cluster.found(OLD)
            cluster.ask(OLD, "restore unfinished.backup --yes")
            self.assert_rolled_back(cluster, then_write="restored")


class OnRedis(OnRaft):
    on_redis = True

    def test_a_redis_that_loses_its_files_does_not_finish_the_upgrade(self) -> None:
        with Cluster(3, self.on_redis) as cluster:
            self.found(cluster)
            cluster.replace(NEW, 1)
            cluster.stop()
            assert cluster.redis
            cluster.redis.lose_files()
            cluster.start(NEW, 1)
            until("the new node has used Redis", lambda: "listening" in cluster.log(1))
            cluster.start(OLD, 2, 3)
            cluster.wait_for_all(OLD)
            self.write(cluster, OLD, "afterwards")
            self.assertEqual(self.unfinished_roles(cluster, at=[1]), set(ROLES))
