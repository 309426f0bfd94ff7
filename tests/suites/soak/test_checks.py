#!/usr/bin/env python3
"""Shows that the checks of the deployment soak can fail, and that its plan stays within the fault model."""

import unittest
from collections import defaultdict
from itertools import islice

import checks
import redis_checks
import retry_checks
from plan import APPLICATION_FAULTS, Kind, retries_can_succeed, rounds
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
        for right, ttl, violations in (7, 60, 0), (None, 60, 0), (6, 60, 1), (7, -1, 1):
            events = journal(pair=[{"left": 7, "right": right, "ttl": ttl}])
            self.assertEqual(len(list(checks.torn_transactions(events))), violations)

    def test_a_count_is_unique_within_its_window(self) -> None:
        for window, violations in (60, 1), (120, 0):
            events = journal(count=[{"window": 60, "count": 1}, {"window": window, "count": 1}])
            self.assertEqual(len(list(checks.lost_increments(events))), violations)

    def test_a_run_without_hits_results_or_jobs_fails(self) -> None:
        self.assertEqual(len(list(checks.frequent_exceptions(journal(read=[{"version": None}]), minutes=1))), 5)

    def test_a_run_fails_for_each_load_that_hardly_worked(self) -> None:
        self.assertEqual(len(list(checks.idle_loads(journal(), minutes=1))), 12)
        events = journal(refusal=[{}] * 11, admission=[{}] * 10, read=[{"key": "banner-1", "version": None}] * 11)
        self.assertEqual(len(list(checks.idle_loads(events, minutes=1))), 11)

    def test_a_leak_differs_from_a_late_backlog(self) -> None:
        self.assertTrue(checks.grows([50, 200, 100, 250, 150, 300]))
        self.assertFalse(checks.grows([50, 200, 100, 200, 100, 300]))

    def test_five_rounds_have_every_fault_and_replace_a_machine_only_beside_healthy_ones(self) -> None:
        for seed in range(50):
            pairs = [{fault.kind for fault in pair} for pair in islice(rounds(seed), 5)]
            self.assertEqual(set().union(*pairs), set(Kind))
            self.assertTrue(all(pair & APPLICATION_FAULTS for pair in pairs if Kind.REPLACED in pair))
            self.assertTrue(any(map(retries_can_succeed, islice(rounds(seed), 5))))


class RedisChecks(unittest.TestCase):
    def test_a_job_of_the_reliable_list_is_lost_if_it_was_only_popped(self) -> None:
        pushes = [{"name": "done", "at": 1}, {"name": "gone", "at": 2}, {"name": "recent", "at": 11}]
        events = journal(reliable_push=pushes, reliable_pop=[{"name": "gone"}], reliable_push_done=[{"name": "done"}])
        self.assertEqual(list(redis_checks.lost_list_jobs(events, before=10)), ["job gone of the reliable list is lost"])

    def test_a_failed_pop_excuses_one_job_that_was_in_the_list(self) -> None:
        pushes = [{"name": name, "start": 10, "at": 11} for name in ("popped", "first", "second")]
        for start, end, error, violations in (
            (8, 13, "TimeoutError", 1),
            (4, 9, "TimeoutError", 2),
            (15, 20, "TimeoutError", 2),
            (8, 13, "MasterDownError", 2),
        ):
            failed = [{"call": "pop_plainly", "start": start, "at": end, "error": error}]
            events = journal(plain_push=pushes, plain_pop=pushes[:1], plain_empty=[{"start": 12, "at": 14}], error=failed)
            self.assertEqual(len(list(redis_checks.lost_list_jobs(events, before=30))), violations)

    def test_a_job_leaves_each_list_once(self) -> None:
        for kind in "plain_pop", "reliable_pop", "reliable_removal":
            events = journal(**{kind: [{"name": name} for name in "aba"]})
            self.assertEqual(len(list(redis_checks.double_pops(events))), 1)

    def test_a_window_keeps_its_limit_and_repeats_no_count(self) -> None:
        for counts, violations in ((1, 2, 3), 0), ((1, 3), 0), ((1, 1), 1), ((1, 4), 1), ((1, 2, 3, 3), 2):
            events = journal(admission=[{"window": window, "count": count, "limit": 3} for window in (7, 8) for count in counts])
            self.assertEqual(len(list(redis_checks.exceeded_limits(events))), 2 * violations)

    def test_a_subscription_has_no_gap_duplicate_or_reordering(self) -> None:
        # The publication of x has failed, and a was published before the subscriptions began.
        starts = {"a": 0, "b": 10, "x": 15, "c": 20, "d": 30}
        for received, expected in (
            (["bcd", "abc", ""], None),
            (["bcxd"], None),
            (["bd"], "c was skipped"),
            (["cd"], "b was skipped"),
            (["bccd"], "arrived 2 times"),
            (["bdc"], "published later"),
            (["bxc", "bc"], "disagree"),
        ):
            events = journal(
                publication=[{"name": name, "start": starts[name], "at": starts[name] + 1} for name in "abcd"],
                subscription=[{"subscription": names, "at": 5} for names in received],
                message=[{"subscription": names, "name": name, "start": starts[name]} for names in received for name in names],
            )
            found = "\n".join(redis_checks.broken_subscriptions(events))
            self.assertRegex(found, expected or "^$")


class RetryChecks(unittest.TestCase):
    def test_an_increment_counts_once_and_a_recent_failure_at_most_once(self) -> None:
        for number, end, violations in (2, 200, 0), (1, 200, 1), (3, 200, 1), (3, 101, 0), (3, 95, 0), (3, 80, 1), (4, 101, 1):
            points = [{"host": 1, "number": 1, "at": 100}, {"host": 1, "number": number, "at": 110}]
            events = journal(points=points, error=[{"call": "add_point", "host": 1, "at": end}])
            self.assertEqual(len(list(retry_checks.double_changes(events))), violations)

    def test_a_push_creates_one_job(self) -> None:
        for attempt, violations in (2, 0), (1, 1):
            events = journal(invoice_done=[{"name": "a", "attempt": 1}, {"name": "a", "attempt": attempt}])
            self.assertEqual(len(list(retry_checks.double_changes(events))), violations)

    def test_each_route_must_wait_in_a_frozen_node_and_succeed_elsewhere(self) -> None:
        events = journal(freeze=[{"machine": "m2", "start": 10, "at": 13}])
        held = {"key": "k", "path": "/v1/cache/incr/points", "machine": "m2", "sent": True, "status": 200, "start": 11, "at": 14}
        retry = held | {"machine": "m3", "start": 12, "at": 12.5}
        self.assertEqual(len(list(retry_checks.untested_retries(events, [held, retry]))), 2)
        for attempts in (
            [held | {"sent": False}, retry],
            [held | {"start": 9}, retry],
            [held, retry | {"key": "other"}],
            [held, retry | {"status": 503}],
            [held, retry | {"at": 14}],
        ):
            self.assertEqual(len(list(retry_checks.untested_retries(events, attempts))), 3)


if __name__ == "__main__":
    unittest.main()
