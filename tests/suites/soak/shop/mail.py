"""The Celery application, which reaches the nodes through HAProxy."""

from manual import celery_app

from shop.journal import record

app = celery_app("https://localhost:8080")


@app.task(name="render")
def render(name: str) -> str:
    return name


@app.task(name="send")
def send(name: str) -> None:
    record("mail done", name=name)
