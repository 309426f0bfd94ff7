"""When a lease is renewed."""

from __future__ import annotations

import unittest

from dsync_client._lease import Lease


class Due(unittest.TestCase):
    def test_a_check_that_reached_the_node_late_does_not_postpone_the_renewal(self) -> None:
        lease = Lease(30, sent=0, left=30)
        lease.at_most(sent=8, left=21)
        self.assertEqual(lease.due, 10)
        self.assertLess(lease.until, 29)

    def test_a_lease_that_was_cut_short_is_renewed_earlier(self) -> None:
        lease = Lease(30, sent=0, left=30)
        lease.at_most(sent=2, left=3)
        self.assertEqual(lease.due, 3)
