"""Runs each file of the folder `libraries`. They use one follower, and check the result at the other."""

import sys
from pathlib import Path

import pytest
from nodes import HERE, Site

INTERPRETERS = {".py": sys.executable, ".php": "php", ".rb": "ruby"}


@pytest.mark.parametrize("program", sorted((HERE / "libraries").glob("with_*")), ids=lambda path: path.stem)
def test_library(site: Site, program: Path) -> None:
    site.run(INTERPRETERS[program.suffix], program)
