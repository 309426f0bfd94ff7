"""A write that was not done raises an error in every client.

A program of the folder `clients` runs the commands in the file that it is given, and prints the error that was raised.
"""

import json
import sys

import pytest
from nodes import HERE, Site

CLIENTS: dict[str, list[str]] = {
    "phpredis": ["php", "phpredis.php"],
    "phpredis-pipelined": ["php", "phpredis.php", "pipelined"],
    "predis": ["php", "predis.php"],
    "redis-py": [sys.executable, "redis_py.py"],
    "redis-rb": ["ruby", "redis_rb.rb"],
    "node-redis": ["node", "node_redis.js"],
}
ENDLESS = ["EVAL", "redis.call('SET', KEYS[1], 1) while true do end", "1", "k"]
#: Several commands form a transaction.
REFUSED = [
    [["SET", "k", "x" * 600_000]],
    [["RPUSH", "k", "x" * 600_000]],
    [["SET", "k" * 70_000, "1"]],
    [["SETRANGE", "k", "600000", "x"]],
    [["XADD", "k", "*", "a", "1"]],
    [["PFADD", "k", "a"]],
    [["GEOADD", "k", "1", "1", "a"]],
    [["JSON.SET", "k", "$", "1"]],
    [["EVAL", "return redis.call('XADD', KEYS[1], '*', 'a', 1)", "1", "k"]],
    [["EVAL", "return redis.call('SET', KEYS[1], string.rep('x', 600000))", "1", "k"]],
    [["EVAL", "return redis.call('SET', KEYS[1], #string.rep('x', 1e9))", "1", "k"]],
    [ENDLESS],
    [["SET", "k", "1"], ENDLESS],
]


@pytest.mark.parametrize("name", CLIENTS)
def test_a_refused_write_raises(site: Site, name: str) -> None:
    interpreter, program, *options = CLIENTS[name]
    cases = site.folder / "cases.json"
    cases.write_text(json.dumps([[["SET", "accepted", "1"]], *REFUSED]))
    accepted, *errors = site.run(interpreter, HERE / "clients" / program, cases, *options).splitlines()
    assert accepted == "no error"
    # A failed transaction may close the connection instead.
    silent = [
        str(case)[:100]
        for case, error in zip(REFUSED, errors, strict=True)
        if (error == "no error" if len(case) > 1 else "REFUSED" not in error)
    ]
    assert not silent, errors
    with site.cluster.connect(site.leader) as client:
        assert client.keys() == [b"accepted"]
