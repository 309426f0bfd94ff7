"""Traces cross the queue, with the real OpenTelemetry SDK in producers and consumers."""

import asyncio
import json
import os
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import dsync_client
import pytest
from django.db import connections, transaction
from django.db.backends.sqlite3.base import DatabaseWrapper
from dsync_client import Client, Job, NewJob
from dsync_client.aio import AsyncClient, AsyncJob
from dsync_client.testing import DevCluster
from helpers import LONG, Drain, task
from opentelemetry import context, trace
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import NonRecordingSpan, Span, SpanContext, SpanKind, StatusCode, TraceFlags, TraceState

FOREIGN = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

tracer = trace.get_tracer(__name__)


class Faults(SpanProcessor):
    """Raises an exception in the hook that a test names."""

    hook = ""

    def on_start(self, span: Span, parent_context: object = None) -> None:
        if self.hook == "on_start":
            raise RuntimeError("broken processor")

    def on_end(self, span: ReadableSpan) -> None:
        if self.hook == "on_end":
            raise RuntimeError("broken processor")


@pytest.fixture(scope="module", autouse=True)
def exporter() -> InMemorySpanExporter:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    provider.add_span_processor(Faults())
    trace.set_tracer_provider(provider)
    return exporter


@pytest.fixture
def spans_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, dsync_cluster: DevCluster) -> Path:
    """The file to which processes that import `probe.traced` write their spans."""
    monkeypatch.setenv("SPANS", str(tmp_path / "spans"))
    monkeypatch.setenv("DSCTL_ENDPOINTS", ",".join(dsync_cluster.queue))
    return tmp_path / "spans"


@pytest.fixture
def database() -> Iterator[str]:
    """The alias of an SQLite database in memory."""
    settings = connections.configure_settings({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
    connections["traced"] = DatabaseWrapper(settings["default"], "traced")
    yield "traced"
    del connections["traced"]


def traceparent(span: Span | ReadableSpan) -> str:
    ids = span.get_span_context()
    return f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags:02x}"


def with_state(*entries: tuple[str, str]) -> Span:
    return NonRecordingSpan(SpanContext(7, 8, True, TraceFlags(TraceFlags.SAMPLED), TraceState(entries)))


def stored(client: Client, queue: str) -> dict[str, str | None]:
    """Takes all jobs, and returns the `traceparent` of each by its payload."""
    return {job.text: job.headers.get("traceparent") for job in client.queue(queue).pop(1000)}


def exported(exporter: InMemorySpanExporter, queue: str) -> dict[str, ReadableSpan]:
    """Returns the consumer spans of this process by job id."""
    spans = [span for span in exporter.get_finished_spans() if span.name == f"process {queue}"]
    assert all(span.kind is SpanKind.CONSUMER for span in spans)
    return {span.attributes["messaging.message.id"]: span for span in spans}


def written(file: Path) -> dict[str, dict[str, Any]]:
    """Returns the spans of other processes: consumer spans by job id, and the others by name."""
    spans = [json.loads(line) for line in file.read_text().splitlines()]
    return {span["attributes"].get("messaging.message.id", span["name"]): span for span in spans}


def ancestry(spans: dict[str, dict[str, Any]], name: str, root: Span) -> list[str]:
    """Returns the kinds of the spans between the named one and `root`. Fails if it does not descend from `root`."""
    ids, by_id = root.get_span_context(), {span["context"]["span_id"]: span for span in spans.values()}
    span, kinds = spans[name], []
    assert span["context"]["trace_id"] == f"0x{ids.trace_id:032x}"
    while span["parent_id"] != f"0x{ids.span_id:016x}":
        span = by_id[span["parent_id"]]
        kinds.append(span["kind"].removeprefix("SpanKind."))
    return kinds


def run(*command: str | Path, code: int = 0, **variables: str) -> str:
    ended = subprocess.run(
        command, cwd=Path(__file__).parent, env={**os.environ, **variables}, capture_output=True, text=True, timeout=LONG
    )
    assert ended.returncode == code, ended.stderr
    return ended.stdout


def test_every_kind_of_push_keeps_the_context(dsync: Client, queue: str) -> None:
    jobs = dsync.queue(queue)
    with tracer.start_as_current_span("request") as request:
        jobs.push("one")
        jobs.push("headers", headers={"a": "b"})
        jobs.push_many(["first", NewJob("own", headers={"traceparent": FOREIGN})])
        with pytest.raises(dsync_client.StillPending):
            jobs.call("call", wait=0)
    jobs.push("outside")
    expected = dict.fromkeys(["one", "headers", "first", "call"], traceparent(request))
    assert stored(dsync, queue) == {**expected, "own": FOREIGN, "outside": None}


def test_a_repeated_push_under_another_span_is_the_same_request(dsync: Client, queue: str) -> None:
    answers, requests = [], []
    for name in ("first", "second"):
        with tracer.start_as_current_span(name) as request:
            requests.append(request)
            dsync.queue(queue).push("by id", id="order-1")
            headers = {"Idempotency-Key": queue, "traceparent": traceparent(request), "tracestate": f"try={name}"}
            answers.append(dsync.ask("POST", f"/v1/queue/push/{queue}", body=b"by key", headers=headers).document["id"])
    assert answers[0] == answers[1] and dsync.queue(queue).stats()["ready"] == 2
    assert stored(dsync, queue) == dict.fromkeys(["by id", "by key"], traceparent(requests[0]))


def test_threads_that_share_a_request_keep_their_own_contexts(dsync: Client, queue: str) -> None:
    barrier = threading.Barrier(30)

    def push(number: int) -> str | None:
        span = tracer.start_span("request") if number % 2 else trace.INVALID_SPAN
        with trace.use_span(span):
            barrier.wait(LONG)
            dsync.queue(queue).push(str(number))
        return traceparent(span) if number % 2 else None

    with ThreadPoolExecutor(barrier.parties) as pool:
        expected = {str(number): parent for number, parent in enumerate(pool.map(push, range(barrier.parties)))}
    assert stored(dsync, queue) == expected


def test_tasks_that_share_a_request_keep_their_own_contexts(dsync: Client, dsync_cluster: DevCluster, queue: str) -> None:
    first, second = tracer.start_span("first"), with_state(("vendor", "x"))

    async def main() -> None:
        async def push(span: Span, payload: str, **headers: str) -> None:
            with trace.use_span(span):
                await client.queue(queue).push(payload, headers=headers)

        async with AsyncClient(dsync_cluster.queue) as client:
            await asyncio.gather(
                push(first, "first", a="b"),
                push(second, "second"),
                push(trace.INVALID_SPAN, "untraced"),
                push(second, "own", traceparent=FOREIGN),
            )
            # A trace that does not fit is dropped, and the job is still accepted.
            await asyncio.gather(push(first, "full", a="x" * 8150), push(first, "beside full"))
            await push(with_state(*((f"{'k' * 250}{number}", "v" * 256) for number in range(32))), "large state")

    asyncio.run(main())
    assert {job.text: job.headers for job in dsync.queue(queue).pop(10)} == {
        "first": {"a": "b", "traceparent": traceparent(first)},
        "second": {"traceparent": traceparent(second), "tracestate": "vendor=x"},
        "untraced": {},
        "own": {"traceparent": FOREIGN},
        "full": {"a": "x" * 8150},
        "beside full": {"traceparent": traceparent(first)},
        "large state": {"traceparent": traceparent(second)},
    }


@pytest.mark.parametrize("worker", ["function", "threads", "coroutine", "asyncio"])
def test_a_handler_runs_in_a_consumer_span(
    dsync: Client, dsync_cluster: DevCluster, queue: str, exporter: InMemorySpanExporter, worker: str
) -> None:
    jobs, requests, current = dsync.queue(queue), {}, {}
    for id in ("pushes", "raises", "rejects", "leaks"):
        with trace.use_span(with_state(("vendor", id))), tracer.start_as_current_span(id) as requests[id]:
            jobs.push("", id=id, max_attempts=1)
    jobs.push("", id="untraced")
    jobs.push("", id="malformed", headers={"traceparent": "nonsense"})

    def handle(job: Job | AsyncJob) -> object:
        current[job.id] = traceparent(trace.get_current_span())
        if job.id == "pushes":
            dsync.queue(f"{queue}-next").push("next")
        elif job.id == "raises":
            raise KeyError("no such order")
        elif job.id == "rejects":
            return job.reject("no stock")
        elif job.id == "leaks":
            context.attach(trace.set_span_in_context(tracer.start_span("never detached")))
        return None

    async def handle_later(job: Job | AsyncJob) -> object:
        await asyncio.sleep(0)
        return handle(job)

    async def main() -> None:
        async with AsyncClient(dsync_cluster.queue) as client:
            await client.queue(queue).work(handle_later, concurrency=3, drain=True)

    with tracer.start_as_current_span("worker") as outer:
        if worker == "asyncio":
            asyncio.run(main())
        else:
            jobs.work(handle_later if worker == "coroutine" else handle, threads=3 if worker == "threads" else 1, drain=True)
        assert trace.get_current_span() is outer

    spans = exported(exporter, queue)
    assert len(spans) == 6 and current == {id: traceparent(span) for id, span in spans.items()}
    for id, request in requests.items():
        assert (spans[id].context.trace_id, spans[id].parent.span_id) == (7, request.get_span_context().span_id)
        assert spans[id].context.trace_state.to_header() == f"vendor={id}"
    assert spans["untraced"].parent is None and spans["malformed"].parent is None
    assert stored(dsync, f"{queue}-next") == {"next": traceparent(spans["pushes"])}
    failures = {id: span.status.description for id, span in spans.items() if span.status.status_code is StatusCode.ERROR}
    assert failures == {"raises": "KeyError: 'no such order'", "rejects": "no stock"}
    assert [event.attributes["exception.type"] for event in spans["raises"].events] == ["KeyError"]


def test_a_handler_that_returns_too_late_has_failed(dsync: Client, queue: str, exporter: InMemorySpanExporter) -> None:
    dsync.queue(queue).push("", id="late", time_limit=0.5, max_attempts=1)
    dsync.queue(queue).work(lambda job: job.lost.wait(LONG), drain=True)
    assert exported(exporter, queue)["late"].attributes["error.type"] == "JobTimedOut"


@pytest.mark.parametrize("hook", ["on_start", "on_end"])
def test_a_broken_sdk_fails_no_job(dsync: Client, queue: str, monkeypatch: pytest.MonkeyPatch, hook: str) -> None:
    dsync.queue(queue).push("", headers={"traceparent": FOREIGN}, max_attempts=1)
    monkeypatch.setattr(Faults, "hook", hook)
    dsync.queue(queue).work(lambda job: dsync.queue(f"{queue}-next").push("next"), drain=True)
    assert dsync.queue(queue).stats()["totals"]["acked"] == 1
    assert str(stored(dsync, f"{queue}-next")["next"])[:35] == FOREIGN[:35]
    assert trace.get_current_span() is trace.INVALID_SPAN


@pytest.mark.parametrize("installation", ["unconfigured", "unknown provider", "missing", "fails to import"])
def test_a_worker_needs_no_working_opentelemetry(
    dsync: Client, dsync_cluster: DevCluster, queue: str, tmp_path: Path, installation: str
) -> None:
    program = f"""
        import sys
        from dsync_client import Client

        client = Client({dsync_cluster.queue!r})
        jobs = client.queue({queue!r})
        jobs.push("untraced")
        jobs.work(lambda job: None, drain=True)
        assert "opentelemetry" not in sys.modules
        jobs.push("traced", headers={{"traceparent": {FOREIGN!r}}}, max_attempts=1)
        jobs.work(lambda job: client.queue("{queue}-next").push("next"), drain=True)
    """
    variables = {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(Path(dsync_client.__file__).parents[1])])}
    if installation == "unknown provider":
        variables["OTEL_PYTHON_TRACER_PROVIDER"] = "unknown"
    elif installation == "fails to import":
        (tmp_path / "opentelemetry.py").write_text("raise RuntimeError('broken installation')")
    # Without site-packages, OpenTelemetry cannot be found.
    run(sys.executable, *(["-S"] if installation == "missing" else []), "-c", textwrap.dedent(program), **variables)
    assert dsync.queue(queue).stats()["totals"]["acked"] == 2
    assert stored(dsync, f"{queue}-next") == {"next": FOREIGN if installation in ("unconfigured", "unknown provider") else None}


def test_worker_processes_export_their_spans_before_they_end(dsync: Client, queue: str, spans_file: Path) -> None:
    """The queues have separate processes. Two are killed at a time limit: one with an exception, and one without."""
    with tracer.start_as_current_span("request") as request:
        dsync.queue(queue).push_many([NewJob("push", id="pushes"), NewJob("crash at exit", id="crashes")])
        for name in ("main", "thread"):
            dsync.queue(f"{queue}-{name}").push("hang", id=name, time_limit=0.5, max_attempts=1)
    worker = sys.executable, "-m", "dsync_client", "work", "probe.traced:handle", "--drain"
    with ThreadPoolExecutor() as pool:
        threaded = pool.submit(run, *worker, "-q", f"{queue}-thread", "--threads", "2", code=82)
        run(*worker, "-q", queue, "-q", f"{queue}-main", code=82, NEXT_QUEUE=f"{queue}-next")
        threaded.result()
    spans = written(spans_file)
    for id in ("pushes", "crashes", "main", "thread"):
        assert ancestry(spans, f"inside {id}", request) == ["CONSUMER"]
    errors = [spans[id]["attributes"].get("error.type") for id in ("pushes", "crashes", "main", "thread")]
    assert errors == [None, None, "TimeLimitExceeded", "JobTimedOut"]
    assert spans["inside pushes"]["context"]["span_id"][2:] in str(stored(dsync, f"{queue}-next")["next"])


def test_django_tasks_continue_the_trace_of_their_enqueue(queue: str, drain: Drain, spans_file: Path, database: str) -> None:
    with tracer.start_as_current_span("view") as view, transaction.atomic(database):
        transaction.on_commit(lambda: task("enqueues", queue, "traced").enqueue(queue), database)
    with tracer.start_as_current_span("async view") as async_view:
        asyncio.run(task("fails", queue, "traced").aenqueue())
    task("postpones", queue, "traced").enqueue()
    drain(code=82)
    spans = written(spans_file)
    assert ancestry(spans, "inside awaits", view) == ["CONSUMER", "INTERNAL", "CONSUMER"]
    assert ancestry(spans, "finished enqueues", view) == ancestry(spans, "finished fails", async_view) == ["CONSUMER"]
    consumers = [span["attributes"] for span in spans.values() if span["kind"] == "SpanKind.CONSUMER"]
    errors = {one["code.function.name"].removeprefix("probe.traced."): one.get("error.type") for one in consumers}
    assert errors == {"enqueues": None, "awaits": None, "fails": "KeyError", "postpones": None}


def test_a_command_of_dsctl_continues_the_trace(dsync: Client, queue: str, spans_file: Path) -> None:
    program = """
        import os
        from opentelemetry.propagate import extract
        from probe.traced import tracer

        parent = extract({name.lower(): value for name, value in os.environ.items()})
        tracer.start_span("command", parent).end()
    """
    with trace.use_span(with_state(("vendor", "x"))), tracer.start_as_current_span("request") as request:
        dsync.queue(queue).push("")
    dsctl = Path(os.environ["DSYNC_DSD"]).with_name("dsctl")
    command = sys.executable, "-c", textwrap.dedent(program)
    run(dsctl, "queue", "work", queue, "--max-jobs", "1", "--", *command, HOME=str(spans_file.parent))
    spans = written(spans_file)
    assert ancestry(spans, "command", request) == []
    assert "vendor" in spans["command"]["context"]["trace_state"]
