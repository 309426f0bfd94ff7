"""Measures each feature through each interface, in turns with a peer and with other builds, and prints the medians as a table."""

import argparse
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from statistics import median
from typing import Any

from headline.stage import SETTLE_SECONDS

from . import clients, resp, scale, servers
from .inputs import Inputs
from .rows import Group, Turn
from .servers import Dsync, Server
from .timing import Failure

ERRORS = (Failure, OSError, subprocess.SubprocessError)
UNSUPPORTED, FAILED = "–", "failed"
#: A load and the server that it runs at.
Pair = tuple[Callable[[Any], Turn], Server]
#: A median rate, or why there is none.
Result = float | str


def log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def explain(error: Exception) -> str:
    output = f"{error.stdout}{error.stderr}" if isinstance(error, subprocess.CalledProcessError) else ""
    return (output or str(error)).strip()[-400:]


def measure(names: dict[Pair, str], may_lack: list[Dsync], rounds: int) -> dict[Pair, Result]:
    """A load that one of `may_lack` refuses from the start is unsupported. Any other error is a failure."""
    turns: dict[Pair, Turn] = {}
    missing: dict[Pair, Result] = {}
    for server in {server for _, server in names}:
        server.reset()
    for pair, name in names.items():
        load, server = pair
        try:
            turns[pair] = load(server)
        except ERRORS as error:
            log(f"cannot run  {name}: {explain(error)}")
            missing[pair] = UNSUPPORTED if server in may_lack else FAILED
    rates: dict[Pair, list[float]] = {pair: [] for pair in turns}
    for number in range(rounds):
        for pair, turn in list(turns.items()):
            try:
                rates[pair].append(turn())
                log(f"round {number + 1} {rates[pair][-1]:9.0f}/s  {names[pair]}")
            except ERRORS as error:
                log(f"failed  {names[pair]}: {explain(error)}")
                missing[pair] = FAILED
                del turns[pair]
    return {pair: median(rates[pair]) for pair in turns} | missing


def rate(result: Result) -> str:
    return result if isinstance(result, str) else f"{result:,.{0 if result >= 10 else 1}f}".replace(",", " ")


def ratio(first: Result, second: Result) -> str:
    if isinstance(first, str) or isinstance(second, str):
        return FAILED if FAILED in (first, second) else UNSUPPORTED
    return f"{first / second:.{2 if first / second >= 0.1 else 3}f}x"


def print_table(header: list[str], lines: list[list[str]]) -> None:
    if lines:
        print()
        for cells in (header, ["---"] * len(header), *lines):
            print(f"| {' | '.join(cells)} |", flush=True)


def start_builds(cleanup: ExitStack, folders: list[Path], round_trip_ms: int = 0) -> list[Dsync]:
    builds = [Dsync(cleanup, folder.resolve(), round_trip_ms) for folder in folders]
    time.sleep(SETTLE_SECONDS)
    return builds


def compare(group: Group, builds: list[Dsync], system: Callable[[str], Server], rounds: int) -> Iterator[list[str]]:
    names: dict[Pair, str] = {}
    for row in group.rows:
        names |= {(row.load, build): f"{row.name}  [{build.programs}]" for build in builds}
        names.setdefault((row.peer.load, system(row.peer.system)), f"{row.name}  [{row.peer.name}]")
    results = measure(names, builds[1:], rounds)
    for row in group.rows:
        ours, *others = (results[row.load, build] for build in builds)
        peer = results[row.peer.load, system(row.peer.system)]
        beside = (cell for other in others for cell in (ratio(other, peer), ratio(ours, other)))
        yield [row.name, rate(ours), row.peer.name, rate(peer), ratio(ours, peer), *beside]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, nargs="+", help="the folder of dsd and dsctl, then those of other builds")
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True, help="the length of a turn")
    parser.add_argument("--rows", type=re.compile, required=True, help="measure the rows whose names match")
    parser.add_argument("--seed", type=int, required=True)
    args = parser.parse_args()
    inputs = Inputs(args.seed, args.seconds)

    def is_selected(name: str) -> bool:
        return bool(args.rows.search(name.replace("`", "")))

    every = [*resp.groups(inputs), *clients.groups(inputs), *resp.delayed(inputs)]
    groups = [group._replace(rows=rows) for group in every if (rows := [row for row in group.rows if is_selected(row.name)])]
    probes = list(filter(is_selected, scale.PROBES))
    if not groups and not probes:
        names = dict.fromkeys(row.name for group in every for row in group.rows)
        parser.error("\n".join(["no row matches. The rows are:", *names, *scale.PROBES]))
    lines: list[list[str]] = []
    with ExitStack() as cleanup:
        builds = start_builds(cleanup, args.programs)

        @cache
        def system(name: str) -> Server:
            return builds[0] if name == "dsync" else {"Redis": servers.redis, "Valkey": servers.valkey}[name](cleanup)

        try:
            for group in groups:
                with ExitStack() as of_group:
                    nodes = start_builds(of_group, args.programs, group.round_trip_ms) if group.round_trip_ms else builds
                    lines += compare(group, nodes, system, args.rounds)
        finally:
            print(f"seed: {args.seed}, rounds: {args.rounds}, seconds of a turn: {args.seconds}")
            beside = (title for folder in args.programs[1:] for title in (f"{folder.name} to peer", f"dsync to {folder.name}"))
            print_table(["load", "dsync, per second", "peer", "its rate", "ratio", *beside], lines)
        if probes:
            count = inputs.vary(scale.N)
            times = [line for build in builds for line in scale.measure(inputs, build, probes, args.rounds)]
            print_table(["command", "build", f"ms with {count} keys, jobs and locks", "with ten times as many", "growth"], times)
    if any(FAILED in cells for cells in lines):
        sys.exit("some operations have failed")


main()
