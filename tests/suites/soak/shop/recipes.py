"""Reads code blocks from the manual."""

import re
from pathlib import Path

TOP = Path(__file__).resolve().parents[4]


def block(page: str, containing: str) -> str:
    blocks = re.findall(r"```\w+\n(.*?)```", (TOP / "docs" / page).read_text(), re.DOTALL)
    (found,) = (code for code in blocks if containing in code)
    return str(found)
