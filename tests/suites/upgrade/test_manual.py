"""Programs that follow the manual of the latest release keep working: its commands, flags, settings, JSON fields and exit codes.

The release's own help stands for its reference pages.
"""

import json
import re
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

from cases import NEW, OLD
from clusters import Cluster

# They run in this order. {token} and {receipt} are those of the latest answer that has one.
CALLS = """
lock acquire deploy --ttl 1h --owner ann --note release
lock acquire deploy --owner bob --no-wait
lock show deploy
lock list
lock renew deploy --token {token} --ttl 2h
lock release deploy --token {token}
lock validate deploy --token {token}
queue push mails hello --id a --priority 5 --max-attempts 2 --header to=ann --group ann --retention 1h
queue push mails hello --id a --if-exists refuse
queue peek mails
queue pop mails --lease 1h
queue ack mails {receipt} --result sent
queue job wait mails a
queue job show mails unknown
queue push mails poison --id b
queue pop mails --lease 1h
queue reject mails {receipt} --error failed
queue dlq list mails
queue dlq redrive mails --all
queue limit mails --max-jobs 1
queue push mails more
queue cron add mails yearly --every 366d hello
queue cron list mails
queue stats mails
cache set user ada --ttl 1h --tag users
cache set user bob --nx
cache get user
cache incr visits 2
cache mget user visits
cache invalidate --tag users
cache get user
token create shop --role writer
cluster members
cluster upgrade
backup dsync.backup
restore dsync.backup --yes
"""


def output_of(program: Path, *words: str) -> str:
    with tempfile.TemporaryDirectory() as home:
        variables = {"HOME": home, "NODE_TYPE": "all"}
        return subprocess.run([str(program), *words], env=variables, cwd=home, capture_output=True, text=True, check=True).stdout


def interface_of(program: Path, *command: str) -> Iterator[str]:
    """Yields every subcommand, flag, variable and named value in the help of a command."""
    text, name = output_of(program, *command, "--help"), " ".join(command)
    yield name
    # Descriptions are indented further than flags, and a wrapped one may begin with a flag's name.
    for pattern in r"^ {2,6}(-\w)\b", r"^ {2,6}(?:-\w, )?(--[\w-]+)", r"\[env:\s+(\w+)", r"^ +- ([\w-]+):":
        yield from (f"{name} {found}" for found in re.findall(pattern, text, re.MULTILINE))
    listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for subcommand in re.findall(r"^  ([a-z][\w-]*)", listed, re.MULTILINE):
        if subcommand != "help":
            yield from interface_of(program, *command, subcommand)


def settings_of(programs: Path) -> set[str]:
    return {line.split()[0] for line in output_of(programs / "dsd", "--print-config").splitlines()}


def fields_of(value: object, path: str = "") -> Iterator[str]:
    """Yields the path and the type of every field."""
    yield f"{path}: {type(value).__name__}"
    if isinstance(value, dict):
        for name, field in value.items():
            yield from fields_of(field, f"{path}.{name}")
    elif isinstance(value, list):
        for item in value:
            yield from fields_of(item, f"{path}[]")


def answers_of(programs: Path) -> Iterator[str]:
    """Yields the exit code and the fields of each call."""
    known: dict[str, str] = {}
    with Cluster(1, on_redis=False) as cluster:
        cluster.found(programs)
        for number, line in enumerate(CALLS.strip().splitlines(), 1):
            ended = cluster.run(programs, *line.format(**known).split(), "-o", "json")
            known.update(re.findall(r'"(token|receipt)": ?"([^"]+)"', ended.stdout) if ended.returncode == 0 else ())
            yield f"{number}. {line}: exit code {ended.returncode}"
            yield from (f"{number}. {line}: {field}" for field in fields_of(json.loads(ended.stdout)))


class Manual(unittest.TestCase):
    maxDiff = None

    def assert_kept(self, old: set[str], new: set[str], at_least: int) -> None:
        self.assertGreaterEqual(len(old), at_least, "the test no longer understands the output of the release")
        self.assertEqual(sorted(old - new), [])

    def test_commands_and_flags(self) -> None:
        for program, at_least in ("dsctl", 500), ("dsd", 20):
            self.assert_kept(set(interface_of(OLD / program)), set(interface_of(NEW / program)), at_least)

    def test_settings(self) -> None:
        self.assert_kept(settings_of(OLD), settings_of(NEW), at_least=40)

    def test_exit_codes_and_json_fields(self) -> None:
        self.assert_kept(set(answers_of(OLD)), set(answers_of(NEW)), at_least=300)
