"""What the tests of the image and of a release share: commands, ports and a registry."""

import os
import socket
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import bcrypt

ROOT = Path(__file__).resolve().parents[3]
PROGRAMS = ROOT / os.environ.get("DSYNC_PROGRAMS", "target/release")
# The account that the local registry and the stand-in for GitHub accept.
ACTOR = "octo"
TOKEN = "token-of-the-test"


def attempt(*command: str | Path, env: Mapping[str, str] = {}, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a command, with `env` added to the environment."""
    return subprocess.run(command, env={**os.environ, **env}, input=stdin, capture_output=True, text=True, timeout=600)


def run(*command: str | Path, env: Mapping[str, str] = {}, stdin: str = "") -> str:
    """Runs a command that must succeed, and returns its output."""
    result = attempt(*command, env=env, stdin=stdin)
    assert result.returncode == 0, f"{command} exited with {result.returncode}\n{result.stdout}\n{result.stderr}"
    return result.stdout.strip()


def tool(name: str) -> Path:
    """Returns a program of tests/scripts/servers."""
    return Path(run(ROOT / "tests/scripts/servers", name)) / name


def unique_name() -> str:
    return f"dsync-test-{uuid.uuid4().hex[:12]}"


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def remove_images(reference: str) -> None:
    names = run("docker", "images", "--format", "{{.Repository}}:{{.Tag}}", "--filter", f"reference={reference}").split()
    for name in names:
        attempt("docker", "rmi", name.removesuffix(":<none>"))


def log_in(registry: str, config: Path, username: str = ACTOR, password: str = TOKEN) -> dict[str, str]:
    """Logs in to a registry, and returns the environment in which Docker uses that login."""
    env = {"DOCKER_CONFIG": str(config)}
    run("docker", "login", "--username", username, "--password-stdin", registry, env=env, stdin=password)
    return env


@contextmanager
def local_registry(folder: Path) -> Iterator[str]:
    """Runs an empty registry that requires a login, and yields its address."""
    port = free_port()
    address = f"127.0.0.1:{port}"
    (folder / "users").write_text(f"{ACTOR}:{bcrypt.hashpw(TOKEN.encode(), bcrypt.gensalt(4)).decode()}\n")
    (folder / "registry.yml").write_text(
        "version: 0.1\n"
        f"http: {{addr: '{address}'}}\n"
        f"storage: {{filesystem: {{rootdirectory: '{folder}/data'}}}}\n"
        f"auth: {{htpasswd: {{realm: test, path: '{folder}/users'}}}}\n"
    )
    with (folder / "log").open("w") as log:
        server = subprocess.Popen(["docker-registry", "serve", folder / "registry.yml"], stdout=log, stderr=log)
    try:
        wait_until("the registry listens", lambda: is_listening(port))
        yield address
    finally:
        server.terminate()
        server.wait()
        remove_images(f"{address}/*/*")
