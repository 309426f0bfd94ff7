"""Writes the modules in `dsync_client/_generated`. Run it after changing the signature or docstring of a public call.

Each call is implemented once, as a coroutine. Editors cannot see the signature of a wrapper that is created at run time, so
this script copies each signature and docstring into an ordinary method that forwards to the coroutine.
"""

from __future__ import annotations

import argparse
import ast
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1] / "src/dsync_client"
LINE_LENGTH = 130


@dataclass(frozen=True)
class Wrapper:
    """A blocking class that keeps an instance of `source` in `_calls`, and forwards its public coroutines."""

    module: str
    source: str
    name: str
    #: Coroutines whose blocking version is written by hand, because it has other types.
    exclude: tuple[str, ...] = ()


@dataclass(frozen=True)
class Subclasses:
    """A blocking and an async subclass of `source`, which expose its coroutines `_method` as `method`."""

    module: str
    source: str
    name: str
    methods: tuple[str, ...]


TARGETS: dict[str, Wrapper | Subclasses] = {
    "cache": Wrapper("_cache_calls", "CacheCalls", "CacheMethods", exclude=("get_or_load", "keys")),
    "client": Subclasses("_base_client", "BaseClient[L]", "ClientMethods", ("holders", "ask")),
    "dead_letters": Wrapper("_dead_letters", "AsyncDeadLetters", "DeadLetterMethods"),
    "job": Subclasses("_base_job", "BaseJob", "JobMethods", ("check", "progress", "ack", "nack", "reject", "release")),
    "lock": Subclasses("_base_lock", "BaseLock", "LockMethods", ("check", "convert")),
    "queue": Wrapper("_queue_calls", "QueueCalls[J]", "QueueMethods"),
    "schedules": Wrapper("_schedules", "AsyncSchedules", "ScheduleMethods"),
}


def forwarding_method(source: str, method: ast.AsyncFunctionDef, receiver: str, *, is_async: bool = False) -> str:
    if not ast.get_docstring(method):
        sys.exit(f"the public call {method.name} needs a docstring")
    if method.args.posonlyargs or method.args.vararg or method.args.kwarg or method.decorator_list:
        sys.exit(f"the public call {method.name} must have only named parameters, and no decorator")
    head = "\n".join(source.splitlines()[method.lineno - 1 : method.body[0].end_lineno])
    head = head.replace(f"async def {method.name}", f"{'async ' if is_async else ''}def {method.name.lstrip('_')}", 1)
    arguments = [one.arg for one in method.args.args[1:]] + [f"{one.arg}={one.arg}" for one in method.args.kwonlyargs]
    call = f"{receiver}.{method.name}({{}})"
    template = f"        return await {call}" if is_async else f"        return run({call})"
    body = template.format(", ".join(arguments))
    if len(body) > LINE_LENGTH:
        body = template.format("".join(f"\n            {one}," for one in arguments) + "\n        ")
    return f"{head}\n{body}"


def classes(source: str, target: Wrapper | Subclasses) -> Iterator[str]:
    class_name = target.source.partition("[")[0]
    [definition] = [node for node in ast.parse(source).body if isinstance(node, ast.ClassDef) and node.name == class_name]
    coroutines = {node.name: node for node in definition.body if isinstance(node, ast.AsyncFunctionDef)}
    if isinstance(target, Wrapper):
        public = [node for name, node in coroutines.items() if not name.startswith("_") and name not in target.exclude]
        methods = [forwarding_method(source, node, "self._calls") for node in public]
        # The shared queue is generic over its class of jobs, and the blocking queue always uses `Job`.
        yield re.sub(r"\bJ\b", "Job", "\n\n".join([f"class {target.name}:\n    _calls: {target.source}", *methods]))
    else:
        for prefix in ("", "Async"):
            methods = [forwarding_method(source, coroutines[f"_{one}"], "self", is_async=bool(prefix)) for one in target.methods]
            yield f"class {prefix}{target.name}({target.source}):\n" + "\n\n".join(methods)


def imports(source: str, module: str, code: str) -> str:
    """Returns the imports that `code` needs. Each name is imported from where the source module gets it."""
    used = {node.id for node in ast.walk(ast.parse(code)) if isinstance(node, ast.Name)}
    origins = {"run": ".._runtime", "Job": ".._job"}
    standard, local = [], []
    for node in ast.parse(source).body:
        if isinstance(node, ast.Import):
            standard += [f"import {alias.name}" for alias in node.names if alias.name in used]
        elif isinstance(node, ast.ImportFrom) and node.module:
            origins.update({alias.name: (".." if node.level else "") + node.module for alias in node.names})
        elif isinstance(node, ast.ClassDef):
            origins[node.name] = f"..{module}"
        elif isinstance(node, ast.Assign):
            origins[ast.unparse(node.targets[0])] = f"..{module}"
    # Constants come first, which is the order that ruff expects.
    names = sorted(used & origins.keys(), key=lambda name: (not name.isupper(), name))
    for origin in sorted({origins[name] for name in names}):
        line = f"from {origin} import {', '.join(name for name in names if origins[name] == origin)}"
        if origin.startswith("."):
            local.append(line)
        else:
            standard.append(line)
    return "\n\n".join("\n".join(group) for group in (["from __future__ import annotations"], standard, local) if group)


def generate(target: Wrapper | Subclasses) -> str:
    source = (PACKAGE / f"{target.module}.py").read_text(encoding="utf-8")
    code = "\n\n\n".join(classes(source, target))
    header = f"# Generated from {target.module}.py by shared/python/tools/generate.py. Do not edit."
    return f"{header}\n\n{imports(source, target.module, code)}\n\n\n{code}\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a module is out of date")
    check = parser.parse_args().check
    for name, target in TARGETS.items():
        path, code = PACKAGE / f"_generated/{name}.py", generate(target)
        if not path.exists() or path.read_text(encoding="utf-8") != code:
            if check:
                sys.exit(f"{path} is out of date: run python3 shared/python/tools/generate.py")
            path.write_text(code, encoding="utf-8")


if __name__ == "__main__":
    main()
