"""A stand-in for the part of GitHub's API that `gh release create` uses, served on a Unix socket."""

import json
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from support import TOKEN

REPOSITORY = "Some-Team/dsync"
RELEASES = f"/repos/{REPOSITORY}/releases"
# gh uses plain HTTP for this host.
HOST = "github.localhost"


@dataclass
class GitHub:
    """A repository with one tag and at most one release."""

    tag: str
    release: dict[str, Any] | None = None
    assets: dict[str, bytes] = field(default_factory=dict)
    rejects_uploads: bool = False

    def answer(self, method: str, target: str, body: bytes) -> tuple[int, object]:
        url = urlsplit(target)
        if (method, url.path) == ("POST", "/graphql"):
            exists = f"refs/tags/{self.tag}" in json.loads(body)["variables"].values()
            return 200, {"data": {"repository": {"ref": {"id": "tag"} if exists else None}}}
        if (method, url.path) == ("GET", RELEASES):
            return 200, [self.release] if self.release else []
        if (method, url.path) == ("POST", RELEASES) and not self.release:
            own = f"http://api.{HOST}{RELEASES}/1"
            self.release = {**json.loads(body), "id": 1, "url": own, "html_url": own, "upload_url": own + "/assets{?name,label}"}
            return 201, self.release
        if self.release and (method, url.path) == ("POST", f"{RELEASES}/1/assets"):
            [name] = parse_qs(url.query)["name"]
            if self.rejects_uploads or name in self.assets:
                return 422, {"message": "upload rejected"}
            self.assets[name] = body
            return 201, {"name": name}
        if self.release and (method, url.path) == ("PATCH", f"{RELEASES}/1"):
            self.release.update(json.loads(body))
            return 200, self.release
        if self.release and (method, url.path) == ("DELETE", f"{RELEASES}/1"):
            self.release, self.assets = None, {}
            return 204, None
        return 404, {"message": "Not Found"}


@contextmanager
def serve(github: GitHub, folder: Path) -> Iterator[dict[str, str]]:
    """Serves the API, and yields the environment that makes gh send all requests to it."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.headers.get("Authorization", "").split()[1:] == [TOKEN]:
                status, answer = github.answer(self.command, self.path, body)
            else:
                status, answer = 401, {"message": "Bad credentials"}
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            if answer is not None and self.command != "HEAD":
                self.wfile.write(json.dumps(answer).encode())

        do_GET = do_HEAD = do_POST = do_PATCH = do_DELETE = respond

        def log_message(self, format: str, *args: Any) -> None:
            # The default prints the client's address, which a Unix socket lacks.
            print(format % args)

    (folder / "config.yml").write_text(f'version: "1"\nhttp_unix_socket: {folder}/api\ntelemetry: disabled\n')
    with socketserver.UnixStreamServer(str(folder / "api"), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield {"GH_CONFIG_DIR": str(folder), "GH_HOST": HOST, "GH_TOKEN": "", "GH_NO_UPDATE_NOTIFIER": "1"}
        finally:
            server.shutdown()
