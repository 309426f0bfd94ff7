"""The queue options of a task, from `task_options` and from the backend's `OPTIONS`."""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Optional, TypeVar, Union

from django.tasks import Task

from .._clock import Duration, seconds

F = TypeVar("F", bound=Callable[..., Any])
Exceptions = Union[type[BaseException], Sequence[type[BaseException]]]

_OF_PUSH = ("max_attempts", "backoff", "time_limit", "group")
NAMES = ("retry_on", *_OF_PUSH, "unique")
# The options live on the function, because Django's own backends refuse unknown arguments of `@task`.
_ATTRIBUTE = "_dsync_options"


def task_options(
    *,
    retry_on: Optional[Exceptions] = None,
    max_attempts: Optional[int] = None,
    backoff: Optional[Duration] = None,
    time_limit: Optional[Duration] = None,
    unique: Union[bool, Callable[..., object], None] = None,
    group: Union[str, Callable[..., Union[str, int, None]], None] = None,
) -> Callable[[F], F]:
    """Returns a decorator that sets a task's queue options. Put it below `@task`.

    An option that is left out comes from the backend's `OPTIONS`. Other backends ignore these options.

    Args:
        retry_on: The exception class, or classes, after which the task is retried. By default, none.
        max_attempts: How often the task is tried; 0 means no limit. Defaults to the queue's setting, or 5.
        backoff: Seconds before the first retry. The delay doubles with each retry, up to an hour.
        time_limit: Seconds after which an attempt is stopped and counts as failed; 0 means no limit.
        unique: True to drop an enqueue if the task is already enqueued with equal arguments, or a function of the task's
            arguments that returns the JSON-serializable key to compare instead. See `is_duplicate`.
        group: The name of the task's group, or a function of the task's arguments that returns it. A queue can limit how
            many tasks of a group run at once.

    The functions for `unique` and `group` are called without the task's context, and may return None for no key or group.
    """
    options = validated(
        dict(retry_on=retry_on, max_attempts=max_attempts, backoff=backoff, time_limit=time_limit, unique=unique, group=group)
    )

    def decorate(function: F) -> F:
        if isinstance(function, Task):
            raise TypeError(f"@task_options must be placed below @task on {function.module_path}")
        setattr(function, _ATTRIBUTE, {**getattr(function, _ATTRIBUTE, {}), **options})
        return function

    return decorate


def validated(given: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the task options that are set in `given`. Raises `TypeError` or `ValueError` if one is invalid."""
    options = {name: given[name] for name in NAMES if given.get(name) is not None}
    for name, value in options.items():
        if name == "retry_on":
            options[name] = tuple(value) if isinstance(value, (list, tuple)) else (value,)
            if not all(isinstance(one, type) and issubclass(one, BaseException) for one in options[name]):
                raise TypeError(f"retry_on must be an exception class or a list of them, not {value!r}")
        elif name == "max_attempts" and (type(value) is not int or value < 0):
            raise ValueError(f"max_attempts must be a non-negative integer, not {value!r}")
        elif name in ("backoff", "time_limit"):
            options[name] = seconds(name, value)
        elif name == "unique" and not (isinstance(value, bool) or callable(value)):
            raise TypeError(f"unique must be a bool or a function of the task's arguments, not {value!r}")
        elif name == "group" and not (isinstance(value, str) or callable(value)):
            raise TypeError(f"group must be a string or a function of the task's arguments, not {value!r}")
    return options


class TaskOptions:
    """The options that apply to one task."""

    def __init__(self, task: Task, defaults: Mapping[str, Any]) -> None:
        self._task = task
        self._options = {**defaults, **getattr(task.func, _ATTRIBUTE, {})}

    def retries(self, error: BaseException) -> bool:
        return isinstance(error, self._options.get("retry_on", ()))

    def for_push(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Returns keyword arguments for `Queue.push` or `Queue.cron.add`."""
        options = {name: self._options[name] for name in _OF_PUSH if name in self._options}
        if callable(options.get("group")):
            group = options["group"](*args, **kwargs)
            options["group"] = None if group is None else str(group)
        return options

    def unique_key(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Optional[str]:
        """Returns a text that is equal for calls that are duplicates of each other, or None if the call is not unique."""
        unique = self._options.get("unique")
        if not unique:
            return None
        key = unique(*args, **kwargs) if callable(unique) else self._by_name(args, kwargs)
        if key is None:
            return None
        try:
            # The first pass turns the keys of dicts into strings, which can be sorted.
            return json.dumps([self._task.module_path, json.loads(json.dumps(key))], sort_keys=True)
        except TypeError as error:
            raise TypeError(f"the unique key of {self._task.module_path} is invalid: {error}") from None

    def _by_name(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Names the arguments, so that `enqueue(7)` and `enqueue(customer=7)` have the same key."""
        context = [None] if self._task.takes_context else []
        return inspect.signature(self._task.func).bind_partial(*context, *args, **kwargs).arguments
