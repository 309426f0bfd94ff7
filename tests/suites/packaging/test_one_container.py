"""Runs the blocks under "One container" in docs/operate/compose.md, and those of examples/containers/README.md.

They run as printed, except for what could collide with the developer's own work: the host port, the names of the
image, container and volume, and the registry's address. The image comes from docker/image, because compiling it is
slow and `tests/run --docker` has done that already.
"""

import json
import os
import re
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
import yaml
from support import ACTOR, PROGRAMS, ROOT, TOKEN, attempt, free_port, log_in, run, tool, unique_name, wait_until

SECTION = (ROOT / "docs/operate/compose.md").read_text().split("\n## One container\n")[1].split("\n## ")[0]
SECTION += (ROOT / "examples/containers/README.md").read_text()
# Unpacking fails if the manual gains a block that no test runs.
BUILD, START, USE, PUSH, WORKFLOW, TESTCONTAINERS = re.findall(r"^```\w+\n(.*?)^```$", SECTION, re.DOTALL | re.MULTILINE)


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    name = unique_name()
    run(ROOT / "docker/image", name, PROGRAMS)
    yield name
    run("docker", "rmi", name)


@pytest.fixture(autouse=True)
def user_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Puts dsctl on the PATH, and hides the developer's own clusters from it."""
    for name in [name for name in os.environ if name.startswith("DSCTL_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(PROGRAMS), prepend=os.pathsep)


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def replace(text: str, replacements: dict[str, str]) -> str:
    for old, new in replacements.items():
        assert old in text, f"the manual no longer has {old!r} in\n{text}"
        text = text.replace(old, new)
    return text


def shell(script: str, env: dict[str, str] | None = None) -> str:
    return run("bash", "-euc", script, env=env or {})


def dsctl(port: int, *arguments: str) -> str:
    return run("dsctl", "--endpoints", f"127.0.0.1:{port}", *arguments)


def wait_until_healthy(container: str) -> None:
    status = ("docker", "inspect", "--format", "{{.State.Health.Status}}", container)
    wait_until("the first health check ends", lambda: run(*status) != "starting")
    assert run(*status) == "healthy", attempt("docker", "logs", container).stderr


def check_node(container: str, port: int) -> None:
    """Checks that the node is published on loopback only, and serves every kind of client there."""
    assert run("docker", "port", container) == f"8001/tcp -> 127.0.0.1:{port}"
    dsctl(port, "lock", "acquire", "checked", "--ttl", "10m", "--owner", "carol")
    assert dsctl(port, "lock", "run", "command", "--", "echo", "locked") == "locked"
    dsctl(port, "queue", "push", "checked", "a job")
    assert "a job" in dsctl(port, "queue", "work", "checked", "--drain", "--", "cat")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/v1/lock/show/checked") as response:
        assert json.load(response)["holders"][0]["owner"] == "carol"
    with redis.Redis("127.0.0.1", port) as client:
        client.set("checked", "a value")
    assert dsctl(port, "cache", "get", "checked", "-o", "plain") == "a value"
    # The two warnings that the manual announces, and no others.
    assert set(re.findall(r"DS-[A-Z]+-\d+", dsctl(port, "doctor", "cluster", "health"))) == {"DS-RAFT-003", "DS-SEC-005"}


def test_the_build_command_is_that_of_the_dockerfile() -> None:
    assert BUILD in (ROOT / "docker/Dockerfile.node").read_text()


def test_docker_run_serves_the_host_and_keeps_its_data(image: str, cleanup: ExitStack) -> None:
    name = unique_name()
    cleanup.callback(attempt, "docker", "volume", "rm", name)
    cleanup.callback(attempt, "docker", "rm", "--force", name)

    def start() -> int:
        port = free_port()
        names = {"--name dsync ": f"--name {name} ", "-v dsync:": f"-v {name}:", "exec dsync ": f"exec {name} "}
        shell(replace(START, {**names, "dsync-node": image, ":8001:": f":{port}:"}))
        return port

    port = start()
    printed = shell(replace(USE, {"8001": str(port)}))
    assert '"owner":"alice"' in printed and printed.endswith("OK")
    check_node(name, port)
    wait_until_healthy(name)

    run("docker", "rm", "--force", name)
    port = start()
    assert "alice" in dsctl(port, "lock", "show", "deploy/prod")
    assert "hello bob" in dsctl(port, "queue", "peek", "mails")
    assert dsctl(port, "cache", "get", "user/42", "-o", "plain") == "ada"
    wait_until_healthy(name)


def test_the_github_workflow_passes_actionlint() -> None:
    run(tool("actionlint"), "-no-color", "-shellcheck", tool("shellcheck"), "-", stdin=WORKFLOW)


def test_the_github_service_serves_the_steps(image: str, registry: str, tmp_path: Path, cleanup: ExitStack) -> None:
    shell(replace(PUSH, {"tag dsync-node": f"tag {image}", "ghcr.io": registry}), log_in(registry, tmp_path / "developer"))
    name, port = unique_name(), free_port()
    contexts = {"${{ github.actor }}": ACTOR, "${{ secrets.GITHUB_TOKEN }}": TOKEN}
    workflow = replace(WORKFLOW, {**contexts, "ghcr.io": registry, "127.0.0.1:8001": f"127.0.0.1:{port}"})
    job = yaml.safe_load(workflow)["jobs"]["test"]
    [(alias, service)] = job["services"].items()
    assert set(service) == {"image", "credentials", "env", "ports"}, "the translation below must cover every key"
    run("docker", "rmi", service["image"])

    # These are the commands with which GitHub's runner starts a service.
    run("docker", "network", "create", name)
    cleanup.callback(attempt, "docker", "network", "rm", name)
    run("docker", "pull", service["image"], env=log_in(registry, tmp_path / "runner", **service["credentials"]))
    options = [f"--name={name}", f"--network={name}", f"--network-alias={alias}"]
    options += [f"--publish={mapping}" for mapping in service["ports"]]
    options += [f"--env={key}={value}" for key, value in {**service["env"], "GITHUB_ACTIONS": "true", "CI": "true"}.items()]
    run("docker", "create", *options, service["image"])
    cleanup.callback(attempt, "docker", "rm", "--force", "--volumes", name)
    run("docker", "start", name)
    wait_until_healthy(name)

    for step in job["steps"]:
        shell(step["run"])
    check_node(name, port)

    # A job that runs in a container joins the service's network.
    [address] = re.findall(r"reaches the node at `(.*?)`", SECTION)
    in_job = ("docker", "run", "--rm", "--interactive", f"--network={name}", image)
    assert "hello" in run(*in_job, "dsctl", "--endpoints", address, "lock", "list")
    request = f"GET /v1/lock/list HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
    send = f"exec 3<>/dev/tcp/{address.replace(':', '/')}; cat >&3; cat <&3"
    assert '"name":"hello"' in run(*in_job, "bash", "-c", send, stdin=request)


def test_testcontainers_serves_a_random_port(image: str) -> None:
    # The indented lines continue the manual's `with` block, so they run while the container is up.
    script = replace(TESTCONTAINERS, {"dsync-node": image}) + (
        "    from test_one_container import check_node, wait_until_healthy\n"
        "    check_node(node.get_container_id(), node.get_exposed_port(8001))\n"
        "    wait_until_healthy(node.get_container_id())\n"
        "    client.queue('mails').work(lambda job: print(job.text), drain=True)\n"
    )
    env = {
        "PYTHONPATH": f"{ROOT}/shared/python/src:{Path(__file__).parent}",
        # The reaper's image would have to be pulled. The `with` block removes the container anyway.
        "TESTCONTAINERS_RYUK_DISABLED": "true",
    }
    assert run(sys.executable, "-B", "-", stdin=script, env=env) == "hello ann"
