"""Chromium, steered by its own protocol: JSON messages on two pipes, each ended by a zero byte."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

#: Time for something to show, on a busy machine.
PATIENCE = 40
#: It can reach nothing but this machine.
FLAGS = (
    "--no-sandbox",
    "--disable-gpu",
    "--disable-background-networking",
    "--no-proxy-server",
    "--hide-scrollbars",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-pipe",
)
#: The middle of the first control with such a name, once it is in sight. An open dialog hides the others.
FIND = """((name) => {
  const all = (document.querySelector("dialog[open]") ?? document).querySelectorAll("a, button, summary, input");
  const found = [...all].find((one) => (one.getAttribute("aria-label") ?? one.innerText).startsWith(name));
  found?.scrollIntoView({ block: "center" });
  const box = found?.getClientRects()[0];
  window.clickHit = false;
  const note = (event) => { window.clickHit = event.target.closest("a, button, summary, input") !== null; };
  window.addEventListener("click", note, { capture: true, once: true });
  return box && [box.x + box.width / 2, box.y + box.height / 2];
})"""
KEY_CODES = {"Enter": 13, "Tab": 9, "Escape": 27}


class Browser:
    """One tab."""

    def __init__(self, commands: IO[bytes], answers: IO[bytes]) -> None:
        self._commands, self._answers = commands, answers
        self._unread = b""
        self._number = 0
        self._session: dict[str, str] = {}
        #: Errors of scripts, and violations of the security policy.
        self.complaints: list[str] = []
        #: The method and address of each request.
        self.requests: list[tuple[str, str]] = []
        self.new_tab()

    def new_tab(self) -> None:
        """Goes on in an empty tab."""
        self._session = {}
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", flatten=True, **target)
        for domain in ("Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")
        # Closed clusters of the tests have an authority of their own.
        self.call("Security.setIgnoreCertificateErrors", ignore=True)
        self.look()

    def call(self, method: str, **parameters: object) -> dict[str, Any]:
        """Sends a command, and notes the events that come before its answer."""
        self._number += 1
        command = {"id": self._number, "method": method, "params": parameters, **self._session}
        self._commands.write(json.dumps(command).encode() + b"\0")
        self._commands.flush()
        while (message := self._read()).get("id") != self._number:
            self._note(message.get("method", ""), message.get("params", {}))
        assert "error" not in message, message
        return dict(message["result"])

    def _read(self) -> dict[str, Any]:
        while b"\0" not in self._unread:
            more = self._answers.read(1 << 20)
            assert more, "the browser has ended"
            self._unread += more
        text, _, self._unread = self._unread.partition(b"\0")
        return dict(json.loads(text))

    def _note(self, event: str, about: dict[str, Any]) -> None:
        if event == "Network.requestWillBeSent":
            self.requests.append((about["request"]["method"], about["request"]["url"]))
        elif event == "Runtime.exceptionThrown":
            self.complaints.append(json.dumps(about["exceptionDetails"]))
        elif event == "Log.entryAdded" and about["entry"]["level"] == "error" and about["entry"]["source"] != "network":
            self.complaints.append(about["entry"]["text"])

    def look(self, width: int = 1280, height: int = 800, *, dark: bool = False) -> None:
        """Sets the size and the colours of the window."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.call("Emulation.setEmulatedMedia", features=[scheme])

    def open(self, address: str) -> None:
        """Loads an address anew, also if only its hash differs."""
        self.call("Page.navigate", url="about:blank")
        self.call("Page.navigate", url=address)

    def value(self, script: str) -> object:
        """The result of a script; None if it throws."""
        answer = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        return None if "exceptionDetails" in answer else answer["result"].get("value")

    def until(self, script: str) -> object:
        """Waits until a script has a true result."""
        end = time.monotonic() + PATIENCE
        # An element comes as an empty object.
        while not (found := self.value(script)) and found != {}:
            assert time.monotonic() < end, f"never true: {script}\n{self.complaints}\nthe page says:\n{self.text()}"
            time.sleep(0.05)
        return found

    def text(self) -> str:
        """What the page says, with single blanks."""
        return " ".join(str(self.value("document.body.innerText")).split())

    def sees(self, *texts: str) -> None:
        """Waits until the page says all this at once."""
        self.until(f"{json.dumps(texts)}.every((text) => document.body.innerText.replace(/\\s+/g, ' ').includes(text))")

    def settled(self) -> None:
        """Waits until all parts of a view have come."""
        self.until("document.querySelector('h1') && !document.querySelector('.loading')")

    def click(self, name: str) -> None:
        """Clicks with the mouse on the control whose name begins so."""
        self.until("!document.querySelector('.loading')")
        # Figures that arrive between aiming and clicking can move the control.
        for _ in range(3):
            middle = self.until(f"{FIND}({json.dumps(name)})")
            assert isinstance(middle, list)
            for event in ("mousePressed", "mouseReleased"):
                self.call("Input.dispatchMouseEvent", type=event, x=middle[0], y=middle[1], button="left", clickCount=1)
            if self.value("window.clickHit") is not False:
                break
        # A new view is drawn when the event of its address has come.
        self.pass_time()

    def pass_time(self) -> None:
        """Lets the page run for a moment."""
        self.value("new Promise((done) => setTimeout(done, 100))")

    def press(self, key: str) -> None:
        """Presses a key."""
        text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
        for event in ("keyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", type=event, key=key, text=text, windowsVirtualKeyCode=KEY_CODES.get(key, 0))

    def enter(self, text: str) -> None:
        """Types into the field that has the focus, and presses Enter."""
        self.until("document.activeElement.tagName === 'INPUT'")
        self.call("Input.insertText", text=text)
        self.press("Enter")

    def picture(self, file: Path, most: int = 2400) -> None:
        """Saves the page, as far down as `most` pixels."""
        size = self.call("Page.getLayoutMetrics")["cssContentSize"]
        clip = {**size, "height": min(size["height"], most), "scale": 1}
        file.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]))


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    """Runs a browser for the time of a `with` block."""
    program = shutil.which("chromium-headless-shell")
    assert program, "these tests need a browser: apt-get install chromium-headless-shell fonts-dejavu-core"
    pipe = subprocess.PIPE
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        # It reads from descriptor 3, and writes to 4.
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 >/dev/null 2>&1', "-", program, *FLAGS, f"--user-data-dir={profile}"]
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0, start_new_session=True) as process:
            assert process.stdin
            assert process.stdout
            try:
                yield Browser(process.stdin, process.stdout)
            finally:
                os.killpg(process.pid, signal.SIGKILL)
