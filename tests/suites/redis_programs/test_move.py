"""Runs the commands of docs/operate/move-from-redis.md as they are printed."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import redis
from nodes import HERE, PROGRAMS, Site, free_port, wait_until

PAGE = (HERE.parents[2] / "docs/operate/move-from-redis.md").read_text()
DATABASES = (0, 1, 15)
#: The command that reads a whole key of each type, without the key.
READS = {
    b"string": ["GET"],
    b"hash": ["HGETALL"],
    b"set": ["SMEMBERS"],
    b"list": ["LRANGE", "0", "-1"],
    b"zset": ["ZRANGE", "0", "-1", "WITHSCORES"],
}


@pytest.fixture
def old_port(site: Site) -> int:
    port = free_port()
    site.start("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--repl-diskless-sync-delay", "0", node=0)

    def answers() -> bool:
        with suppress(redis.ConnectionError), redis.Redis("127.0.0.1", port) as client:
            return bool(client.ping())
        return False

    wait_until(answers, lambda: "Redis has not started")
    return port


def fill(client: redis.Redis, db: int) -> None:
    with client.pipeline(transaction=False) as pipeline:
        for name, size in ((b"small", 3), (b"\x00\xff\r\n", 3), (b"expiring", 100), (b"large", 5_000)):
            members = [b"%d:\x00%d" % (db, number) for number in range(size)]
            pipeline.set(name + b":string", b"".join(members))
            pipeline.hset(name + b":hash", mapping={member: member[::-1] for member in members})
            pipeline.sadd(name + b":set", *members)
            pipeline.rpush(name + b":list", *members, *members)
            pipeline.zadd(name + b":zset", {member: at / 3 for at, member in enumerate(members)} | {b"last": float("inf")})
        for at, kind in enumerate(READS):
            pipeline.pexpire(b"expiring:" + kind, 3_600_000 + at)
        pipeline.execute()


def contents(client: redis.Redis) -> Iterator[tuple[bytes, object, int]]:
    for key in sorted(client.scan_iter()):
        command, *arguments = READS[client.execute_command("TYPE", key)]
        yield key, client.execute_command(command, key, *arguments), client.execute_command("PEXPIRETIME", key)


def copy(site: Site, old_port: int) -> None:
    folder = Path(site.folder, "terminal")
    folder.mkdir()
    environment = site.cluster.dsctl_environment | {
        "PATH": f"{PROGRAMS}:{site.environment['PATH']}",
        "old": f"redis://127.0.0.1:{old_port}",
        "host": "127.0.0.1",
        "port": str(site.cluster.ports[site.followers[0]]),
        "token": site.cluster.tokens["writer"],
    }
    commands = "".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL))
    # No `-e`, because a terminal continues after a failed command.
    subprocess.run(["sh", "-uc", commands], env=environment, cwd=folder, check=True, timeout=120)


def test_the_copy_has_all_types_databases_and_times_to_live(site: Site, old_port: int) -> None:
    for db in DATABASES:
        with redis.Redis("127.0.0.1", old_port, db) as old:
            fill(old, db)
    copy(site, old_port)
    for db in DATABASES:
        with redis.Redis("127.0.0.1", old_port, db) as old, site.cluster.connect(site.followers[1], db=db) as new:
            expected = list(contents(old))
            assert len(expected) == 4 * len(READS)
            for copied, original in zip(contents(new), expected, strict=True):
                assert copied[:2] == original[:2]
                # The cluster has its own clock, so it rounds a point in time.
                assert copied[2] == pytest.approx(original[2], abs=1_000 if original[2] > 0 else 0)


def test_the_copy_fails_without_a_dump(site: Site) -> None:
    with pytest.raises(subprocess.CalledProcessError):
        copy(site, free_port())


def test_the_copy_fails_for_a_stream(site: Site, old_port: int) -> None:
    with redis.Redis("127.0.0.1", old_port) as old:
        old.set("string", "1")
        old.xadd("stream", {"a": "1"})
    with pytest.raises(subprocess.CalledProcessError):
        copy(site, old_port)
    with site.cluster.connect(site.leader) as new:
        assert new.keys() == [b"string"]
