"""The commands of docs/clients/django.md, in the example application."""

import os
import re
import subprocess
import sys
from pathlib import Path

from dsync_client.testing import dev_cluster

ROOT = Path(__file__).parents[3]
EXAMPLE = ROOT / "examples/django"


def test_the_example_does_what_the_manual_says() -> None:
    commands = re.findall(r"^python manage\.py .*", (ROOT / "docs/clients/django.md").read_text(), re.MULTILINE)
    enqueue, worker = (next(one for one in commands if word in one) for word in ("sell.enqueue", "--drain"))
    with dev_cluster() as cluster, cluster.client() as client:
        variables = {**os.environ, "DSCTL_ENDPOINTS": cluster.queue[0], "CACHE_URL": cluster.redis_url}
        variables["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        del variables["DJANGO_SETTINGS_MODULE"]

        def run(command: str) -> str:
            ended = subprocess.run(command, shell=True, cwd=EXAMPLE, env=variables, capture_output=True, text=True)
            assert ended.returncode == 0, ended.stderr
            return ended.stdout

        id = run(enqueue).split()[-1]
        run(worker)
        show = f"from shop.tasks import sell; print(sell.get_result('{id}').return_value)"
        assert run(f'python manage.py shell -v 0 -c "{show}"') == "250\n"
        client.queue("default").cron.run("django/default/report")
        assert run(worker) == "orders so far: 1\n"
