"""The blocks of a page, and a terminal at which they are typed."""

import re
from pathlib import Path

from systemd_machines import Failure, Machine

# A block goes on after a failure, as at a terminal, and `&&`, `||` and pipes hide exit codes. So each program notes its own.
WATCH = r"""
watched() {
  command "$@" && return
  local code=$?
  echo "$*" >>/run/failed
  return $code
}
for program in dsctl ssh scp tar; do eval "$program() { watched $program \"\$@\"; }"; done
trap '[[ $BASH_COMMAND == return* ]] || echo "$BASH_COMMAND" >>/run/failed' ERR
"""


def blocks(page: Path) -> dict[str, str]:
    """The commands of a page by their marks. Every block must have one of its own."""
    text = page.read_text()
    found = dict(re.findall(r"^<!-- test: (.+) -->\n```sh\n((?:.*\n)*?)```$", text, re.MULTILINE))
    if not len(found) == text.count("<!-- test:") == text.count("```sh"):
        raise Failure(f"in {page.name}, each block of commands needs a mark of its own on the line before it")
    return found


class Terminal:
    """Root's terminal at a machine. A new one knows no variable of an earlier one, as for an operator who comes back."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        machine.file("/var/tmp/shell").write_text("")

    def type(self, commands: str) -> str:
        """What the commands print. None of them may fail, or ask a question."""
        shown, failed = self.attempt(commands)
        if failed:
            raise Failure(f"these commands failed: {failed}\nThe terminal shows:\n{shown}")
        return shown

    def attempt(self, commands: str) -> tuple[str, list[str]]:
        """What the commands print, and those that failed."""
        keep = "{ declare -p machines 2>/dev/null; declare -f; } >/var/tmp/shell || true"
        self.machine.file("/var/tmp/typed").write_text(f". /var/tmp/shell\n{WATCH}\n{commands}\n{keep}\n")
        shown = self.machine.sh(": >/run/failed; script --quiet --return --command 'bash /var/tmp/typed' /dev/null")
        return shown, self.machine.sh("cat /run/failed").splitlines()
