"""A project that is built from the code blocks of docs/clients/django.md, with only their placeholders and address filled in."""

import os
import re
import subprocess
import sys
from pathlib import Path

from dsync_client import Error, Queue
from dsync_client.testing import dev_cluster
from helpers import LONG, Until

MANUAL = (Path(__file__).parents[3] / "docs/clients/django.md").read_text()
SEND_INVOICE = """
    import os, pathlib, signal
    if not os.path.exists("killed"):
        pathlib.Path("killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return pathlib.Path("database").read_text()

@task
def report(): pass

@task
def sync(number): pass
"""


def block(containing: str) -> str:
    (found,) = (code for code in re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL) if containing in code)
    return str(found)


def write_project(package: Path, node: str) -> None:
    _, settings, tasks, _ = re.split(r"(?m)^# .*", block("# settings.py"))
    assert "localhost:9001" in settings
    settings = settings.replace("...", '"shop"').replace("localhost:9001", node)
    settings += f'TASKS["default"]["OPTIONS"]["schedules"] = {{{block("no_overlap")}}}["OPTIONS"]["schedules"]\n'
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "settings.py").write_text(settings)
    (package / "tasks.py").write_text(tasks.replace("...", SEND_INVOICE) + block("def export"))


def skip_backoff(jobs: Queue, id: str) -> None:
    try:
        jobs.run_now(id)
    except Error as error:
        # A short backoff may have ended by itself.
        assert error.code == "wrong_state"


def test_the_recipe_survives_a_killed_process_and_an_outage_of_hours(tmp_path: Path, until: Until) -> None:
    django, variables = [sys.executable, "-m", "django"], {**os.environ, "DJANGO_SETTINGS_MODULE": "shop.settings"}
    # The recipe uses the queue `default`, whose schedules other tests check in the shared cluster.
    with dev_cluster() as cluster, cluster.client() as client:
        write_project(tmp_path / "shop", cluster.queue[0])
        code = "from shop.tasks import *; print(send_invoice.enqueue(17).id, export.enqueue(7, month=1).id)"
        printed = subprocess.check_output([*django, "shell", "-v0", "-c", code], cwd=tmp_path, env=variables, timeout=LONG)
        invoice, export = (id.partition(":")[0] for id in printed.decode().split())
        jobs = client.queue("default")
        [limit] = re.findall(r"`dsctl (queue limit default .*?)`", MANUAL)
        dsctl = Path(os.environ["DSYNC_DSD"]).with_name("dsctl")
        subprocess.run([dsctl, "-e", cluster.queue[0], *limit.split()], env={}, check=True, timeout=LONG)
        assert client.ask("GET", "/v1/queue/show/default").document["limits"]["dead_letters"] == "delete-oldest"
        assert jobs.job(export).document["group"] == "customer-7"
        with subprocess.Popen([*django, "dsync_worker"], cwd=tmp_path, env=variables) as worker:
            try:
                outage = 0.0
                while outage < 5 * 3600:
                    until(lambda: jobs.job(invoice).state in ("delayed", "dead"))
                    job = jobs.job(invoice)
                    assert job.state != "dead", job.errors
                    outage += job.due_in or 0
                    if outage >= 5 * 3600:
                        (tmp_path / "database").touch()
                    skip_backoff(jobs, invoice)
                jobs.result(invoice, wait=LONG)
            finally:
                worker.terminate()
        assert jobs.job(export).state == "done"
        assert [schedule.no_overlap for schedule in jobs.cron.list()] == [False, True]
