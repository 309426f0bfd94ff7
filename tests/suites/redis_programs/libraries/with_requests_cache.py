import threading
from http.server import HTTPServer, SimpleHTTPRequestHandler

from redis import Redis
from requests_cache import CachedSession
from requests_cache.backends.redis import RedisCache
from urls import HERE, THERE

server = HTTPServer(("127.0.0.1", 0), SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever, daemon=True).start()
page = f"http://127.0.0.1:{server.server_port}/"

here, there = (CachedSession(backend=RedisCache(connection=Redis.from_url(url)), expire_after=600) for url in (HERE, THERE))
here.trust_env = there.trust_env = False
assert [session.get(page).from_cache for session in (here, there)] == [False, True]
assert there.cache.urls() == [page]
there.cache.clear()
assert not here.get(page).from_cache
