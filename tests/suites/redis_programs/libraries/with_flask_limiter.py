from flask import Flask
from flask_limiter import Limiter
from urls import HERE, THERE


def create_app(url: str) -> Flask:
    app = Flask("site")
    limiter = Limiter(lambda: "ada", app=app, storage_uri=url, strategy="moving-window", headers_enabled=True)

    @app.get("/")
    @limiter.limit("3 per hour")
    def index() -> str:
        return "hello"

    return app


here, there = (create_app(url).test_client() for url in (HERE, THERE))
answers = [client.get("/") for client in (here, there, here, there)]
assert [answer.status_code for answer in answers] == [200, 200, 200, 429]
assert [answer.headers["X-RateLimit-Remaining"] for answer in answers] == ["2", "1", "0", "0"]
