"""Each function starts one system, and returns its loads by the names of the rows."""

import json
import os
import signal
import time
import urllib.request
from pathlib import Path
from typing import Any

from .stage import CLIENTS, SETTLE_SECONDS, Done, Load, Stage, number, run, until

Loads = dict[str, Load]
CACHE_ROWS = ("hits", "misses", "mixed", "SET", "INCR", "one-client SET")
#: Push, lease and acknowledge are a transaction each.
JOB_SQL = """INSERT INTO jobs (payload) VALUES (repeat('x', 100));
WITH leased AS (
  UPDATE jobs SET leased_until = now() + '30s'
  WHERE id = (SELECT id FROM jobs WHERE leased_until IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id, payload
) SELECT coalesce(max(id), 0) AS id, max(payload) AS payload FROM leased \\gset
DELETE FROM jobs WHERE id = :id;
"""
JOB_TABLE = """CREATE TABLE jobs (id bigserial PRIMARY KEY, payload text, leased_until timestamptz);
CREATE INDEX ON jobs (id) WHERE leased_until IS NULL"""


def installed(name: str) -> Path:
    return Path(run("tests/scripts/servers", name).strip())


def start_redis(stage: Stage, program: object, sync: str, *options: object) -> int:
    (port,) = stage.ports(1)
    (stage.folder / str(port)).mkdir()
    durability = ("--save", "", "--appendonly", "yes", "--appendfsync", sync)
    stage.start(program, "--port", port, "--bind", "127.0.0.1", "--dir", port, *durability, *options)
    until(lambda: run("redis-cli", "-p", port, "ping"))
    return port


def cache_loads(stage: Stage, ports: list[int]) -> Loads:
    keys, value = [f"key:{at:012}" for at in range(1000)], "x" * 100
    until(lambda: "OK" in run("redis-cli", "-p", ports[0], "mset", *(word for key in keys for word in (key, value))))
    # redis-benchmark would count misses too.
    until(lambda: all(run("redis-cli", "-p", port, "mget", *keys).split() == [value] * len(keys) for port in ports))
    return {
        "hits": stage.redis_benchmark(ports[0], "-t", "get", "-r", len(keys)),
        # Misses run before the writes, so that they meet the same state as the hits.
        "misses": stage.redis_benchmark(ports[0], "-r", 10**9, "get", "absent:__rand_int__"),
        "mixed": stage.load("redis-mixed", ports),
        "SET": stage.load("redis-set", ports),
        "INCR": stage.redis_benchmark(ports[0], "-t", "incr"),
        "one-client SET": stage.load("redis-set", ports[:1], clients=1),
    }


def dsync(programs: Path, store: str, stage: Stage) -> Loads:
    ports, metrics = stage.ports(3), stage.ports(3)
    join = ",".join(f"127.0.0.1:{port}" for port in ports)
    settings = {"NODE_TYPE": "all", "NODE_HOST": "127.0.0.1", "JOIN": join, "LOG_LEVEL": "warn"}
    if store == "Redis":
        settings |= {"REDIS_HOST": "127.0.0.1", "REDIS_PORT": str(start_redis(stage, "redis-server", "everysec"))}
    for at, port in enumerate(ports):
        own = {"NODE_ID": f"n{at}", "NODE_PORT": str(port), "METRICS_ADDR": f"127.0.0.1:{metrics[at]}"}
        stage.start(programs / "dsd", env={**settings, **own, "DATA_DIR": str(stage.folder / f"n{at}")})
    dsctl = (programs / "dsctl", "-e", join, "--timeout", "60s")
    run(*dsctl, "cluster", "init")
    run(*dsctl, "cluster", "wait", "--for", "all-up")
    if store == "Raft":
        # Most clients reach a follower, and which node leads must not differ between rounds.
        run(*dsctl, "raft", "transfer", "n1", "--role", "cache")
        time.sleep(SETTLE_SECONDS)

    def bench(*options: object) -> Load:
        def measure() -> Done:
            duration = ("--warmup", "0s", "--duration", f"{stage.seconds}s")
            result = json.loads(
                run(*dsctl, "bench", *options, "--clients", CLIENTS, *duration, "--slo", "errors=0", "-o", "json")
            )
            return Done(result["rate"], result["operations"])

        return measure

    def with_entries(load: Load, role: str, requests: int) -> Load:
        def index() -> float:
            with urllib.request.urlopen(f"http://127.0.0.1:{metrics[0]}/metrics") as page:
                return number(rf'dsync_raft_committed_index{{.*role="{role}".*}} (\d+)', page.read().decode())

        def measure() -> Done:
            before, done = index(), load()
            return done._replace(requests_per_entry=requests * done.operations / max(1, index() - before))

        return measure

    loads = {"jobs": bench("queue", "--size", 100, "--connections", CLIENTS)}
    # Only jobs can be in Redis.
    if store == "Raft":
        loads = {**cache_loads(stage, ports), **loads}
        loads["SET"] = with_entries(loads["SET"], "cache", 1)
        loads["INCR"] = with_entries(loads["INCR"], "cache", 1)
        loads["jobs"] = with_entries(loads["jobs"], "queue", 3)
        loads["locks"] = with_entries(bench("lock", "--connections", CLIENTS), "lock", 2)
        loads["locks, shared"] = with_entries(bench("lock"), "lock", 2)
    return loads


def redis(stage: Stage) -> Loads:
    port = start_redis(stage, "redis-server", "everysec")
    return {**cache_loads(stage, [port]), "jobs": stage.load("redis-list", [port])}


def start_valkey(stage: Stage) -> int:
    """Starts a primary and two replicas that sync every write, and returns the port of the primary."""
    program = installed("valkey") / "redis-server"
    primary = start_redis(stage, program, "always", "--repl-diskless-sync-delay", 0)
    for _ in range(2):
        start_redis(stage, program, "always", "--replicaof", "127.0.0.1", primary)
    until(lambda: run("redis-cli", "-p", primary, input="set ready 1\nwaitaof 1 2 500\n").split() == ["OK", "1", "2"])
    return primary


def valkey(stage: Stage) -> Loads:
    primary = start_valkey(stage)
    return {
        "SET": stage.load("synced-set", [primary]),
        "one-client SET": stage.load("synced-set", [primary], clients=1),
        "jobs": stage.load("synced-stream", [primary]),
    }


def etcd(stage: Stage) -> Loads:
    ports, peers = stage.ports(3), [f"http://127.0.0.1:{port}" for port in stage.ports(3)]
    members = ",".join(f"n{at}={peer}" for at, peer in enumerate(peers))
    for at, peer in enumerate(peers):
        url = f"http://127.0.0.1:{ports[at]}"
        for_clients = ("--listen-client-urls", url, "--advertise-client-urls", url)
        for_peers = ("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer)
        stage.start("etcd", "--name", f"n{at}", "--initial-cluster", members, *for_clients, *for_peers)
    until(lambda: all(urllib.request.urlopen(f"http://127.0.0.1:{port}/health").read() for port in ports))
    return {"locks": stage.load("etcd-lock", ports, "http://")}


def rabbitmq(stage: Stage) -> Loads:
    prefix, ports, (epmd, *internal) = installed("rabbitmq").parent, stage.ports(3), stage.ports(4)
    members = "".join(f"cluster_formation.classic_config.nodes.{at + 1} = n{at}@localhost\n" for at in range(3))
    (stage.folder / "rabbitmq.conf").write_text(f"cluster_formation.peer_discovery_backend = classic_config\n{members}")
    common = {
        "PATH": f"{prefix}/bin:{prefix}/lib/rabbitmq/sbin:{os.environ['PATH']}",
        "HOME": str(stage.folder),
        "ERL_EPMD_PORT": str(epmd),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        "RABBITMQ_CONFIG_FILE": str(stage.folder / "rabbitmq.conf"),
        "RABBITMQ_MNESIA_BASE": str(stage.folder),
        "RABBITMQ_LOG_BASE": str(stage.folder),
    }
    (stage.folder / ".erlang.cookie").touch(0o600)
    (stage.folder / ".erlang.cookie").write_text(os.urandom(16).hex())
    stage.start("epmd", env=common)
    for at, port in enumerate(ports):
        own = {"RABBITMQ_NODENAME": f"n{at}@localhost", "RABBITMQ_NODE_PORT": str(port), "RABBITMQ_DIST_PORT": str(internal[at])}
        stage.start("rabbitmq-server", env={**common, **own})
    until(lambda: (stage.folder / "servers.log").read_text().count("completed with") == len(ports))
    run(stage.generator, "rabbitmq", f"127.0.0.1:{ports[0]}", "--clients", 1, "--seconds", 1)
    replicas = list(stage.folder.glob("n*/quorum/*/*JOB*"))
    if len(replicas) != len(ports):
        raise RuntimeError(f"the quorum queue has {len(replicas)} replicas")
    return {"jobs": stage.load("rabbitmq", ports[:1])}


def postgres(stage: Stage) -> Loads:
    programs, (port, *standbys) = max(Path("/usr/lib/postgresql").glob("*/bin")), stage.ports(3)
    owner: dict[str, Any] = {"user": "postgres", "group": "postgres", "extra_groups": []} if os.geteuid() == 0 else {}
    if owner:
        run("chown", "postgres", stage.folder)
    login = ("-h", "127.0.0.1", "-p", port, "-U", "postgres")

    def start(port: int) -> None:
        # The table starts empty, and a cached plan would keep scanning it.
        settings = ("--synchronous_standby_names=ANY 1 (*)", "--enable_seqscan=off", "--enable_bitmapscan=off")
        stage.start(
            programs / "postgres", "-D", port, "-h", "127.0.0.1", "-p", port, "-k", "", *settings, stop=signal.SIGQUIT, **owner
        )
        until(lambda: run(programs / "pg_isready", "-h", "127.0.0.1", "-p", port))

    run(programs / "initdb", "-D", port, "-U", "postgres", "--auth=trust", cwd=stage.folder, **owner)
    start(port)
    for standby in standbys:
        run(programs / "pg_basebackup", *login, "-D", standby, "-R", "--checkpoint=fast", cwd=stage.folder, **owner)
        start(standby)
    run(programs / "psql", *login, "-c", JOB_TABLE)

    def jobs() -> Done:
        options = ("-n", "-M", "prepared", "-c", CLIENTS, "-T", stage.seconds, "-f", "-")
        report = run(programs / "pgbench", *login, *options, "postgres", input=JOB_SQL)
        # The CPU time of a backend is missed while it exits.
        time.sleep(0.5)
        return Done(number(r"tps = ([\d.]+)", report), number(r"actually processed: (\d+)", report))

    return {"jobs": jobs}
