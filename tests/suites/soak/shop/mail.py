"""The Celery application, which reaches the nodes through HAProxy."""

from manual import celery_app

from shop.journal import record

app = celery_app("https://localhost:8080")
# The soak has outages in which a message reaches no node. The manual names this setting to keep the chains then.
app.conf.task_acks_on_failure_or_timeout = False


@app.task(name="render")
def render(name: str) -> str:
    return name


@app.task(name="send")
def send(name: str) -> None:
    record("mail done", name=name)


@app.task(name="render newsletter")
def render_newsletter(name: str, attachment: str) -> str:
    return name


@app.task(name="send newsletter")
def send_newsletter(name: str) -> None:
    record("newsletter done", name=name)
