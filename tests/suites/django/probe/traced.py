"""An application that sets up the OpenTelemetry SDK when it is imported, and writes its spans to the file named by SPANS."""

import asyncio
import os
import threading
import time

from django.dispatch import receiver
from django.tasks import TaskResult, task
from django.tasks.signals import task_finished
from dsync_client import Client, Job
from dsync_client.django import Postpone
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

exporter = ConsoleSpanExporter(out=open(os.environ["SPANS"], "a"), formatter=lambda span: span.to_json(indent=None) + "\n")
provider = TracerProvider()
# The delay is longer than any test, so spans are only written if the process flushes them before it ends.
provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=600_000))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer(__name__)


def handle(job: Job) -> None:
    with tracer.start_as_current_span(f"inside {job.id}"):
        if job.text == "crash at exit":
            # Python waits for this thread before it runs the SDK's exit handler, so that handler never runs.
            threading.Thread(target=_exit_after_main_thread, daemon=False).start()
        elif job.text == "push":
            Client.from_env().queue(os.environ["NEXT_QUEUE"]).push("next")
    if job.text == "hang":
        time.sleep(600)


def _exit_after_main_thread() -> None:
    threading.main_thread().join()
    os._exit(0)


@task
def enqueues(queue: str) -> None:
    with tracer.start_as_current_span("inside enqueues"):
        awaits.using(queue_name=queue).enqueue()


@task
async def awaits() -> None:
    await asyncio.sleep(0)
    tracer.start_span("inside awaits").end()


@task
def fails() -> None:
    raise KeyError("no such order")


@task
def postpones() -> None:
    raise Postpone(600)


@receiver(task_finished)
def finished(task_result: TaskResult, **_: object) -> None:
    tracer.start_span(f"finished {task_result.task.name}").end()
