"""The only code that reads the texts of nodes. Those up to 0.1.1 send no `cause`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any


def cause_of(problem: Mapping[str, Any]) -> Mapping[str, Any]:
    """The cause of an error of such a node; empty if it has none."""
    detail = str(problem.get("detail"))
    if parameter := re.match(r'unknown parameter "([^"]*)"', detail):
        return {"kind": "unknown_parameter", "name": parameter[1]}
    # Older nodes have the code of a missing key for a wrong path.
    if problem.get("code") in ("no_route", "not_found") and (route := re.match(r"there is no (/.*)", detail)):
        return {"kind": "no_route", "path": route[1]}
    return {}


def is_time_limit(job_error: str) -> bool:
    """Whether the error that is stored with a job says that its time was up. All versions store these words."""
    return job_error.startswith("the time limit")
