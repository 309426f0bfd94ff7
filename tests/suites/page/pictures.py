"""Takes pictures of the page, with the sample of `dsd dev`.

python3 tests/suites/page/pictures.py docs/page.png     the one in the manual, after two minutes of activity
python3 tests/suites/page/pictures.py FOLDER            every view: full and empty, light and dark, wide and narrow
"""

import sys
import time
from pathlib import Path

from browser import Browser, chromium
from nodes import Node, dev

VIEWS = {
    "overview": "",
    "locks": "locks",
    "lock": "locks/db/migrate",
    "queues": "queues",
    "queue": "queues/thumbnails",
    "dead": "queues/mails?state=dead",
    "delayed": "queues/mails?state=delayed",
    "schedules": "queues/reports?state=schedules",
    "cache": "cache",
    "key": "cache/product/12",
    "nodes": "nodes",
}
LOOKS = {"wide": (1280, False), "wide-dark": (1280, True), "narrow": (390, False), "narrow-dark": (390, True)}


def every_view(browser: Browser, node: Node, beginning: str) -> None:
    """Saves them in files whose paths begin so."""
    dead = node.ask("queue/dlq-list", "mails").get("items", [{"id": "none"}])[0]["id"]
    for name, view in {**VIEWS, "job": f"queues/mails?job={dead}"}.items():
        browser.open(f"{node.page}#/{view}")
        browser.settled()
        for look, (width, dark) in LOOKS.items():
            browser.look(width, 500, dark=dark)
            browser.picture(Path(f"{beginning}-{name}-{look}.png"))


def main(target: Path) -> None:
    """Lets the plots fill, and takes the pictures."""
    with chromium() as browser:
        with dev("--sample") as node:
            browser.look(1200, 500)
            browser.open(node.page)
            time.sleep(117 if target.suffix else 30)
            if target.suffix:
                browser.picture(target)
                return
            target.mkdir(exist_ok=True)
            every_view(browser, node, f"{target}/full")
        with dev() as node:
            every_view(browser, node, f"{target}/empty")


if __name__ == "__main__":
    if len(sys.argv) != len(["program", "target"]):
        sys.exit(__doc__)
    main(Path(sys.argv[1]))
