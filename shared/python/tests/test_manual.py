"""The examples of the README and the asyncio page are run, each as a program of its own."""

from __future__ import annotations

import re
from pathlib import Path

from support import NODES, Case, Program

import dsync_client as dsync

FOLDER = Path(__file__).parent.parent


class Manual(Case):
    def test_each_example_prints_what_its_comments_say(self) -> None:
        pages = FOLDER / "README.md", FOLDER.parent.parent / "docs/clients/python-asyncio.md"
        examples = re.findall(r"```python\n(.*?)```", "".join(page.read_text() for page in pages), re.DOTALL)
        self.assertGreater(len(examples), 4)
        for example in examples:
            with self.subTest(example):
                program = Program(f"client = Client({NODES[0]!r})", example.replace("localhost:8001", NODES[0]), "print('end')")
                self.addCleanup(program.end)
                printed = list(iter(program.line, "end"))
                for line in re.findall(r"print\(.*  # (.*)", example):
                    self.assertIn(line, printed)

    def test_the_example_in_the_readme_of_the_project_runs(self) -> None:
        (example,) = re.findall(r"~~~python\n(.*?)~~~", (FOLDER.parent.parent / "README.md").read_text(), re.DOTALL)
        # Other tests share the cluster, and expect the queue `mails` to hold only their jobs.
        program = Program(example.replace("localhost:8001", NODES[0]).replace('"mails"', '"overview"'), "print('end')")
        self.addCleanup(program.end)
        self.assertEqual(program.line(), "end")

    def test_the_package_has_the_version_and_the_licences_of_the_project(self) -> None:
        root = FOLDER.parent.parent
        self.assertIn(f'\nversion = "{dsync.__version__}"\n', (root / "Cargo.toml").read_text())
        for name in ("LICENSE-APACHE", "LICENSE-MIT"):
            self.assertEqual((FOLDER / name).read_text(), (root / name).read_text())
