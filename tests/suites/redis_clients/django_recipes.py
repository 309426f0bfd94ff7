"""Runs the Django settings of docs/clients/redis.md as printed. Usage: django_recipes.py HOST:PORT…

The node at the first address is paused, so all threads look for another one at the same time.
"""

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import django
from checks import same
from django.conf import settings
from django.core.cache import cache
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory
from django.views.decorators.cache import cache_page
from django_redis import get_redis_connection

MANUAL = Path(__file__).parents[3] / "docs/clients/redis.md"


def configure(nodes: list[tuple[str, int]]) -> None:
    names: dict[str, Any] = {}
    for block in re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL):
        if "TOKEN" not in block:
            exec(block, names)
    names["CACHES"]["default"]["OPTIONS"]["SENTINELS"] = nodes
    settings.configure(ALLOWED_HOSTS=["*"], **{name: value for name, value in names.items() if name.isupper()})
    django.setup()


def threads_keep_all_sentinels(nodes: list[tuple[str, int]]) -> None:
    manager = get_redis_connection().connection_pool.sentinel_manager
    with ThreadPoolExecutor(8) as threads:
        same(list(threads.map(lambda key: cache.get(key), "abcdefgh")), [None] * 8)
    ports = {sentinel.connection_pool.connection_kwargs["port"] for sentinel in manager.sentinels}
    same(ports, {port for _, port in nodes})


def a_large_page_is_cached() -> None:
    page = "".join(f"<li>item {number}</li>" for number in range(40_000)).encode()
    rendered: list[HttpRequest] = []

    def view(request: HttpRequest) -> HttpResponse:
        rendered.append(request)
        return HttpResponse(page)

    cached = cache_page(600)(view)
    same([cached(RequestFactory().get("/")).content == page for _ in range(2)], [True, True])
    same(len(rendered), 1)


addresses = [(host, int(port)) for host, port in (address.split(":") for address in sys.argv[1:])]
configure(addresses)
threads_keep_all_sentinels(addresses)
a_large_page_is_cached()
