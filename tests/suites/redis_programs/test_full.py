"""Programs keep working with a cache that is full."""

import sys
from collections.abc import Iterator
from itertools import count

import pytest
from nodes import HERE, Cluster, Site, wait_until
from test_queues import PROGRAMS

MIB = 2


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("small"), {"CACHE_MEMORY_BYTES": f"{MIB}MiB"})
    try:
        cluster.found()
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.parametrize("policy", ["evict", "refuse"])
@pytest.mark.parametrize("name", ["sidekiq", "celery"])
def test_a_worker_drains_a_full_cache(site: Site, name: str, policy: str) -> None:
    site.cluster.dsctl("cache", "set-policy", policy)
    with site.cluster.connect(site.leader) as client:
        client.mset({f"record{number}": "x" * 100_000 for number in range(14)})
    worker, producer = PROGRAMS[name]
    pushing = site.start(*producer, node=site.followers[1], is_piped=True)
    assert pushing.stdin and pushing.stdout
    accepted: set[str] = set()
    for number in count(step=10):
        print(number, file=pushing.stdin, flush=True)
        if pushing.stdout.readline() != "ok\n":
            break
        accepted.add(str(number))
    assert len(accepted) > 100
    site.start(*worker, node=site.followers[0])
    wait_until(lambda: accepted <= set(site.done()), lambda: f"{len(accepted - set(site.done()))} jobs have not run")


def test_a_declared_cache_of_django_overflows_beside_jobs_and_sessions(site: Site) -> None:
    site.cluster.dsctl("cache", "set-policy", "evict", "--db", "1")
    site.start(*PROGRAMS["celery"][0], node=site.followers[1])
    jobs = int(site.run(sys.executable, HERE / "queues/django_site.py", str(10 * MIB << 20)))
    wait_until(lambda: len(set(site.done())) == jobs, site.done)
