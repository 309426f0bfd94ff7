"""Compares three all-role nodes with their peers. The systems run in turns, and each starts empty in every round."""

import argparse
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from . import systems
from .stage import Stage

Start = Callable[[Stage], systems.Loads]
CACHE_PEERS: dict[str, Start] = {"Redis": systems.redis, "Valkey": systems.valkey}
PEERS: dict[str, Start] = {
    **CACHE_PEERS,
    "etcd": systems.etcd,
    "RabbitMQ": systems.rabbitmq,
    "Postgres": systems.postgres,
}


class Figures(NamedTuple):
    rate: float
    cpu_us: float
    requests_per_entry: float

    def __str__(self) -> str:
        entries = f" requests/entry={self.requests_per_entry:.0f}" if self.requests_per_entry else ""
        return f"ops/s={self.rate:.0f} cpu={self.cpu_us:.0f}us{entries}"


def measure(start: Start, generator: Path, seconds: int, cache_only: bool) -> Iterator[tuple[str, Figures]]:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        stage = Stage(Path(folder), cleanup, generator, seconds)
        try:
            for row, load in start(stage).items():
                if cache_only and row not in systems.CACHE_ROWS:
                    continue
                before, done = stage.cpu_seconds(), load()
                yield row, Figures(done.rate, (stage.cpu_seconds() - before) / done.operations * 1e6, done.requests_per_entry)
        except (subprocess.SubprocessError, TimeoutError) as error:
            logs = "".join(log.read_text()[-2000:] for log in stage.folder.glob("servers.log"))
            sys.exit(f"{logs}{error}\n{getattr(error, 'stderr', '')}")


def report(results: dict[str, dict[str, list[Figures]]]) -> None:
    for row, by_system in results.items():
        # A variant such as "locks, shared" is compared with the peers of its main row.
        peers = {name: rounds for name, rounds in results[row.split(",")[0]].items() if name in PEERS}
        medians = {name: Figures(*map(median, zip(*rounds))) for name, rounds in {**by_system, **peers}.items()}
        ours = {store: medians[f"dsync on {store}"].rate for store in ("Raft", "Redis") if f"dsync on {store}" in medians}
        for name, figures in medians.items():
            ratios = ", ".join(f"on {store} {rate / figures.rate:.2f}x" for store, rate in ours.items())
            print(f"median   {row:14} {name:15} {figures!s:45} {'' if name.startswith('dsync on') else ratios}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the folder of dsd and dsctl")
    parser.add_argument("beside", type=Path, nargs="*", help="folders of other builds")
    parser.add_argument("--generator", type=Path, required=True)
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--seconds", type=int, required=True)
    parser.add_argument("--only", default="", help="measure the systems whose names contain this")
    parser.add_argument("--cache", action="store_true", help="measure only the rows of the cache")
    args = parser.parse_args()
    builds = {"dsync": args.programs, **{str(folder): folder for folder in args.beside}}
    ours: dict[str, Start] = {
        f"{name} on {store}": partial(systems.dsync, builds[name].resolve(), store)
        for store in (("Raft",) if args.cache else ("Raft", "Redis"))
        for name in builds
    }
    peers = CACHE_PEERS if args.cache else PEERS
    chosen = {name: start for name, start in {**ours, **peers}.items() if args.only in name}
    results: dict[str, dict[str, list[Figures]]] = defaultdict(lambda: defaultdict(list))
    for turn in range(args.rounds):
        for name, start in chosen.items():
            for row, figures in measure(start, args.generator, args.seconds, args.cache):
                print(f"round {turn + 1}  {row:14} {name:15} {figures}", flush=True)
                results[row][name].append(figures)
    report(results)


main()
