"""With default settings, a job that gets all processes of its worker killed takes no other job to the dead letters."""

from __future__ import annotations

from pool_case import PoolCase

from dsync_client import NewJob


class DefaultAttempts(PoolCase):
    def test_healthy_jobs_survive_beside_a_job_that_kills_the_whole_worker_each_time(self) -> None:
        go, kill = self.folder / "go", self.folder / "kill"
        flags = "--threads", "3", "--lease", "2"
        self.queue.push_many([NewJob(str(go)), NewJob(str(kill), id="bad", headers={"then": "kill container"}), NewJob(str(go))])
        self.start(*flags)
        for _ in range(3):
            self.begun()
        kill.touch()

        def worker_has_died() -> bool:
            # The healthy jobs cannot finish until they have been killed twice.
            if self.counts().get("failed", 0) >= 6:
                go.touch()
            return self.pool.poll() is not None

        for _ in range(5):
            self.until(worker_has_died)
            self.start(*flags)
        self.until(lambda: self.counts().get("acked", 0) + self.counts().get("dead", 0) == 3)
        dead = [(job["id"], job["cause"]) for job in self.jobs("dead")]
        self.assertEqual(dead, [("bad", "its lease expired 5 times in a row")])
