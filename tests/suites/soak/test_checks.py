#!/usr/bin/env python3
"""Shows that the checks of the deployment soak can fail, and that its plan stays within the fault model."""

import unittest
from collections import defaultdict
from itertools import islice

import checks
from plan import APPLICATION_FAULTS, Kind, rounds
from shop.journal import Event, Events


def journal(**events: list[Event]) -> Events:
    return defaultdict(list, {name.replace("_", " "): found for name, found in events.items()})


class Checks(unittest.TestCase):
    def test_a_task_is_lost_if_it_neither_ran_nor_is_stored(self) -> None:
        events = journal(mail=[{"name": name, "at": 0} for name in ("ran", "waits", "gone")], mail_done=[{"name": "ran"}])
        self.assertEqual(list(checks.lost_tasks(events, "waits")), ["mail gone is lost"])

    def test_holds_must_not_overlap_or_repeat_a_token(self) -> None:
        for start, token, violations in (2, 8, 0), (1, 8, 1), (2, 7, 1):
            events = journal(hold=[{"start": start, "end": 3, "token": token}, {"start": 0, "end": 2, "token": 7}])
            self.assertEqual(len(list(checks.double_grants(events))), violations)

    def test_a_cron_job_runs_once_a_minute(self) -> None:
        events = journal(cron=[{"start": second, "end": second + 5, "token": second, "minute": 0} for second in (0, 10)])
        self.assertEqual(list(checks.double_grants(events)), ["the cron job ran 2 times in minute 0"])

    def test_a_read_is_stale_if_it_began_after_a_newer_write_ended(self) -> None:
        writes = [{"key": 1, "version": 1, "at": 10}, {"key": 1, "version": 3, "at": 20}]
        for start, version, violations in (19, 1, 0), (21, 1, 1), (21, 3, 0), (21, 2, 0):
            events = journal(write=writes, read=[{"key": 1, "version": version, "start": start}])
            self.assertEqual(len(list(checks.stale_reads(events))), violations)

    def test_a_session_must_be_gone_after_its_logout(self) -> None:
        for page, violations in (None, 0), (3, 1):
            self.assertEqual(len(list(checks.stale_reads(journal(logout=[{"page": page}])))), violations)

    def test_a_transaction_sets_both_keys_and_their_time_to_live(self) -> None:
        for start, right, ttl, violations in (11, 7, 60, 0), (11, None, 60, 0), (11, 6, 60, 1), (11, 7, -1, 1), (9, 6, -1, 0):
            events = journal(pair=[{"start": start, "left": 7, "right": right, "ttl": ttl}])
            self.assertEqual(len(list(checks.torn_transactions(events, since=10))), violations)

    def test_a_count_is_unique_within_its_window(self) -> None:
        for window, violations in (60, 1), (120, 0):
            events = journal(count=[{"window": 60, "count": 1}, {"window": window, "count": 1}])
            self.assertEqual(len(list(checks.lost_increments(events))), violations)

    def test_a_run_without_hits_results_or_jobs_fails(self) -> None:
        self.assertEqual(len(list(checks.frequent_exceptions(journal(read=[{"version": None}]), minutes=1))), 5)

    def test_a_leak_differs_from_a_late_backlog(self) -> None:
        self.assertTrue(checks.grows([50, 200, 100, 250, 150, 300]))
        self.assertFalse(checks.grows([50, 200, 100, 200, 100, 300]))

    def test_four_rounds_have_every_fault_and_replace_a_machine_only_beside_healthy_ones(self) -> None:
        for seed in range(50):
            pairs = [{fault.kind for fault in pair} for pair in islice(rounds(seed), 4)]
            self.assertEqual(set().union(*pairs), set(Kind))
            self.assertTrue(all(pair & APPLICATION_FAULTS for pair in pairs if Kind.REPLACED in pair))


if __name__ == "__main__":
    unittest.main()
