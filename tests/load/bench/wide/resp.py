"""The rows of Redis clients."""

import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import cache, partial
from pathlib import Path
from statistics import mean

from closed_cache import Command, encode
from headline.systems import installed

from .inputs import Inputs
from .rows import Group, Load, Peer, Row, Turn, in_batches
from .servers import Server
from .timing import Failure, expect, repeat

MANY = 50
#: How many keys the reads draw from.
READ_KEYS = 1000
#: redis-benchmark prints its rate at this interval.
REPORT_SECONDS = 0.25
#: The commands that add elements to each type, and the words for one element.
TYPES: dict[str, Callable[[str], Command]] = {
    "HSET": lambda element: (element, "value"),
    "SADD": lambda element: (element,),
    "ZADD": lambda element: (element[-12:], element),
    "LPUSH": lambda element: (element,),
}
#: A limiter with a fixed window, whose limit is never reached.
LIMITER = """local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return count <= tonumber(ARGV[2]) and 1 or 0"""


@cache
def valkey_benchmark() -> Path:
    return installed("valkey").parent / "bin/valkey-benchmark"


def benchmark(server: Server, seconds: float, commands: Sequence[Command], *options: object) -> float:
    """Returns how often per second the commands run. Both programs exit when they get an error reply."""
    # Only valkey-benchmark sends a sequence of commands.
    program = "redis-benchmark" if len(commands) == 1 else valkey_benchmark()
    words = [word for command in commands for word in (";", *command)][1:]
    arguments = list(map(str, (program, *server.options, "-q", "-n", 2 * 10**9, *options, *words)))
    rates: list[float] = []
    other = ""
    # It takes no duration, so its progress reports are read until there are enough.
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            for line in process.stdout or ():
                if found := re.search(r"rps=(\S+) \(overall", line):
                    rates.append(float(found[1]))
                elif line.strip():
                    other = line
                # The first report comes at the start, and the second includes the handshakes.
                if len(measured := rates[2:]) >= max(1, round(seconds / REPORT_SECONDS)):
                    if not any(measured):
                        raise Failure("no replies")
                    return mean(measured) / len(commands)
        finally:
            process.kill()
    raise Failure(other)


def fill_keys(inputs: Inputs, server: Server, count: int, size: int) -> None:
    value, keys = inputs.value(size), [inputs.key(at) for at in range(count)]
    step = max(1, min(500, 200_000 // size))
    server.pipe(("MSET", *(word for key in keys[at : at + step] for word in (key, value))) for at in range(0, count, step))
    # redis-benchmark would count misses too.
    expect(server.cli("EXISTS", *keys[-READ_KEYS:]), str(min(count, READ_KEYS)))


def fill_collection(inputs: Inputs, server: Server, key: str, add: str, count: int) -> None:
    server.cli("DEL", key)
    batches = (range(at, min(at + 1000, count)) for at in range(0, count, 1000))
    server.pipe((add, key, *(word for at in batch for word in TYPES[add](inputs.key(at)))) for batch in batches)


def load(
    inputs: Inputs,
    *commands: Command,
    keys: int,
    clients: int = MANY,
    depth: int = 1,
    synced: bool = False,
    setup: Callable[[Server], object] = id,
    before: Callable[[Server], object] = id,
    after: Callable[[Server], object] = id,
) -> Load:
    """`before` and `after` surround each turn. With `synced`, each pipeline waits until two of three servers have synced it."""

    def turn(server: Server) -> float:
        before(server)
        if synced:
            rate = depth * benchmark(server, inputs.seconds, [*commands * depth, ("WAITAOF", "1", "1", "0")], *options)
        else:
            rate = benchmark(server, inputs.seconds, commands, "-P", depth, *options)
        after(server)
        return rate

    def prepare(server: Server) -> Turn:
        # This shows whether a build has the commands.
        server.pipe(tuple(word.replace("__rand_int__", "0" * 12) for word in command) for command in commands)
        setup(server)
        return partial(turn, server)

    options = ("-c", clients, "-r", keys)
    return prepare


def reads(inputs: Inputs, size: int, clients: int = MANY, depth: int = 1, mget: int = 0) -> Load:
    keys = min(READ_KEYS, 10**7 // size)
    command = ("MGET", *[inputs.any_key] * mget) if mget else ("GET", inputs.any_key)
    return load(inputs, command, keys=keys, clients=clients, depth=depth, setup=lambda it: fill_keys(inputs, it, keys, size))


def writes(inputs: Inputs, size: int, clients: int = MANY, depth: int = 1, synced: bool = False) -> Load:
    keys = min(inputs.vary(100_000), 10**7 // size)
    return load(inputs, ("SET", inputs.any_key, inputs.value(size)), keys=keys, clients=clients, depth=depth, synced=synced)


def keys_with_pattern(inputs: Inputs, count: int, server: Server) -> Turn:
    fill_keys(inputs, server, count, 10)
    suffix = f"{inputs.vary(777):03}"
    matches = len(range(int(suffix), count, 1000))

    def turn() -> float:
        with closing(server.connect()) as connection:
            command = ("KEYS", f"{inputs.prefix}*{suffix}")
            return repeat(inputs.seconds, lambda: expect(connection.pipeline([command]), [b"*%d" % matches]))

    return turn


def new_connections(inputs: Inputs, size: int, server: Server) -> Turn:
    fill_keys(inputs, server, 1, size)

    def get() -> None:
        # Not every client sets TCP_NODELAY, and the others can stall on a delayed ACK.
        with closing(server.connect(nodelay=False)) as connection:
            expect(connection.pipeline([("GET", inputs.key(0))]), [b"$%d" % size])

    return lambda: repeat(inputs.seconds, get)


def mass_insertion(inputs: Inputs, size: int, server: Server) -> Turn:
    value = inputs.value(size)
    text = cache(lambda count: encode(("SET", inputs.key(at), value) for at in range(count)))

    def insert(count: int) -> None:
        expect(server.cli("--pipe", stdin=text(count)).splitlines()[-1], f"errors: 0, replies: {count}")

    return in_batches(inputs.seconds, 10_000, insert, text)


def against_redis(name: str, load: Load, synced: Load | None = None) -> Group:
    rows = [Row(f"Redis client: {name}", load, Peer("Redis", "Redis", load))]
    if synced:
        rows.append(rows[0]._replace(peer=Peer("Valkey, synced", "Valkey", synced)))
    return Group(rows)


def strings(inputs: Inputs) -> Iterator[Group]:
    small, large, huge, depth, mget, keys = map(inputs.vary, (100, 10_000, 200_000, 16, 50, 200_000))
    # Valkey is no peer here: without other writers, WAITAOF often waits for the replicas' next periodic report.
    yield against_redis("`SET` on one connection", writes(inputs, small, clients=1))
    for name, pipeline in ((f"at {MANY} connections", 1), (f"in pipelines of {depth}", depth)):
        write = partial(writes, inputs, small, MANY, pipeline)
        yield against_redis(f"`SET` {name}", write(), write(synced=True))
    yield against_redis(f"`SET` of {large / 1000:.3g} kB", writes(inputs, large))
    yield against_redis("`redis-cli --pipe`", partial(mass_insertion, inputs, small))
    yield against_redis(f"`GET` at {MANY} connections", reads(inputs, small))
    yield against_redis(f"`GET` in pipelines of {depth}", reads(inputs, small, depth=depth))
    yield against_redis(f"`GET` of {huge / 1000:.3g} kB", reads(inputs, huge))
    yield against_redis("`GET` on a new TLS connection each", partial(new_connections, inputs, small))
    yield against_redis(f"`MGET` of {mget} keys", reads(inputs, small, mget=mget))
    yield against_redis(f"`KEYS` with a pattern, {keys} keys", partial(keys_with_pattern, inputs, keys))


def collections(inputs: Inputs) -> Iterator[Group]:
    size, page, key, element = inputs.vary(100_000), inputs.vary(100), f"{inputs.prefix}collection", inputs.any_key

    def fill(add: str, count: int = size) -> Callable[[Server], None]:
        return lambda server: fill_collection(inputs, server, key, add, count)

    def is_not_drained(server: Server) -> None:
        expect(server.cli("EXISTS", key), "1")

    # Each write must change something, or a server could skip its log. Collections that grow or shrink are rebuilt for each turn.
    write = partial(load, inputs, keys=size)
    stock = size + round(200_000 * (inputs.seconds + REPORT_SECONDS))
    for name, each in {
        "HSET": partial(write, ("HSET", key, element, "__rand_int__"), setup=fill("HSET")),
        "SADD": partial(write, ("SADD", key, element), keys=10**9, before=fill("SADD")),
        "ZADD": partial(write, ("ZADD", key, "__rand_int__", element), setup=fill("ZADD")),
        "LPUSH": partial(write, ("LPUSH", key, element), before=fill("LPUSH")),
        "RPOP": partial(write, ("RPOP", key), before=fill("LPUSH", stock), after=is_not_drained),
    }.items():
        yield against_redis(f"`{name}`, {size} elements", each(), each(synced=True))
    yield against_redis("`PUBLISH`, no subscriber", write(("PUBLISH", key, inputs.value(inputs.vary(100)))))
    yield against_redis(f"`HGET`, {size} elements", write(("HGET", key, element), setup=fill("HSET")))
    first = inputs.vary(size // 2)
    in_range = write(("ZRANGE", key, str(first), str(first + page - 1)), setup=fill("ZADD"))
    yield against_redis(f"`ZRANGE` of {page}, {size} elements", in_range)


def limiter(inputs: Inputs) -> Group:
    def prepare(server: Server) -> Turn:
        command = ("EVALSHA", server.cli("SCRIPT", "LOAD", LIMITER), "1", inputs.key(0), "60000", str(10**9))
        return load(inputs, command, keys=1)(server)

    return against_redis("a rate limiter's script on one key", prepare)


def groups(inputs: Inputs) -> list[Group]:
    return [*strings(inputs), *collections(inputs), limiter(inputs)]


def delayed(inputs: Inputs) -> Iterator[Group]:
    for round_trip_ms in (1, 15):
        rows = []
        for name, clients in (("one writer", 1), (f"{MANY} writers", MANY)):
            each = writes(inputs, inputs.vary(100), clients)
            rows.append(Row(f"round trip of {round_trip_ms} ms: `SET`, {name}", each, Peer("dsync, no delay", "dsync", each)))
        yield Group(rows, round_trip_ms)
