from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import Cluster, Site


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("nodes"))
    try:
        cluster.found()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def site(cluster: Cluster, tmp_path: Path) -> Iterator[Site]:
    cluster.reset()
    site = Site(cluster, tmp_path)
    yield site
    site.stop()
