"""Process that runs the user's tools, one task at a time. `src/tools/tasks.rs` defines tasks and outcomes."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import inspect
import json
import math
import os
import random
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

from reward import accepted, cause_of, end_line, is_required, reported
from tool_arguments import typed_arguments
from tool_attributes import attributes_of, well_formed
from tool_schema import SchemaError, schema_of

# Methods of an environment that Fleetune calls, and the model cannot.
LIFECYCLE = ("reset", "get_reward")
CAUSE_BYTES_MAX = 1000


def cut(text: str, bytes_max: int) -> str:
    """Returns a text that UTF-8 holds within a size, with a mark that says what is missing."""
    start = well_formed(text[:bytes_max]).encode()[:bytes_max].decode(errors="ignore")
    return start if len(start) == len(text) else f"{start}\n[cut: {len(text) - len(start)} more characters]"


def text_of(result: Any) -> str:
    """Returns `str(result)`, or the texts of a list of content parts."""
    if not is_parts(result):
        return str(result)
    if any(part["type"] == "image" for part in result):
        raise TypeError("a result must be text, and this one has an image")
    return "".join(str(part["text"]) for part in result)


def is_parts(result: Any) -> bool:
    """Returns whether a result is a list like `[{"type": "text", "text": "…"}]`."""

    def is_part(part: Any) -> bool:
        return isinstance(part, dict) and part.get("type") in ("text", "image") and part["type"] in part

    return isinstance(result, list) and bool(result) and all(map(is_part, result))


def seed_generators(seed: int) -> None:
    """Seeds the global generators. Forked processes would otherwise all draw the numbers of their parent."""
    random.seed(seed)
    if numpy_random := sys.modules.get("numpy.random"):
        numpy_random.seed(seed % 2**32)
    if generator := getattr(sys.modules.get("torch"), "default_generator", None):
        generator.manual_seed(seed)


def described(member: str, title: str, function: Callable[..., Any]) -> dict[str, Any]:
    try:
        return {"member": member, "schema": schema_of(function)}
    except SchemaError as error:
        sys.exit(f"`{title}`: {error}")


class Worker:
    """State of one process: the user's module, and at most one environment."""

    def __init__(self, module: ModuleType, settings: dict[str, Any]) -> None:
        self.module, self.settings = module, settings
        self.environment: Any = None
        self.loop: asyncio.AbstractEventLoop

    def awaited(self, result: Any) -> Any:
        if not inspect.isawaitable(result):
            return result
        asyncio.set_event_loop(self.loop)
        return self.loop.run_until_complete(result)

    def find(self, name: str) -> Any:
        found = getattr(self.module, name, None)
        if not callable(found):
            sys.exit(f"there is no function or class `{name}`")
        return found

    def describe(self, functions: list[str], factory: str | None) -> dict[str, Any]:
        return {
            "described": {
                "functions": [described(name, name, self.find(name)) for name in functions],
                "environment": self.describe_environment(factory) if factory else None,
            }
        }

    def describe_environment(self, factory: str) -> dict[str, Any]:
        environment = self.find(factory)()
        title = type(environment).__name__
        # A look at the instance would evaluate its properties.
        names = [name for name, _ in inspect.getmembers(type(environment), inspect.isfunction)]
        if "reset" not in names:
            sys.exit(f"`{title}` has no method `reset`, which an environment needs")
        public = [name for name in names if not name.startswith("_") and name not in LIFECYCLE]
        methods = [described(name, f"{title}.{name}", getattr(environment, name)) for name in public]
        return {"name": title, "has_reward": "get_reward" in names, "methods": methods}

    def reset(self, factory: str, row: dict[str, Any], seed: int) -> dict[str, Any]:
        seed_generators(seed)
        self.environment = self.find(factory)()
        for name, parameter in inspect.signature(self.environment.reset).parameters.items():
            if is_required(parameter) and name not in row:
                sys.exit(f"the data has no column `{name}`; `reset` can take {', '.join(row)}")
        observation = self.awaited(self.environment.reset(**accepted(self.environment.reset, row)))
        if observation is None:
            return {"reset": None}
        if not isinstance(observation, str) and not is_parts(observation):
            sys.exit(f"it returned {type(observation).__name__}, expected a string or None")
        return {"reset": cut(text_of(observation), self.settings["result_bytes_max"])}

    def call(self, member: str, *, is_method: bool, arguments: Any, seed: int) -> dict[str, Any]:
        seed_generators(seed)
        function = getattr(self.environment if is_method else self.module, member)
        try:
            if self.settings["has_python_types"]:
                arguments = typed_arguments(function, arguments)
            content, cause = text_of(self.awaited(function(**arguments))), None
        # The state may be half changed and may hold the memory, so this process is not used again.
        except MemoryError:
            return {"out_of_memory": None}
        except BaseException as error:  # noqa: BLE001
            message = str(error) if isinstance(error, Exception) else f"{type(error).__name__}: {error}"
            content, cause = str({"error": message}), cut(cause_of(error), CAUSE_BYTES_MAX)
        return {"result": {"content": cut(content, self.settings["result_bytes_max"]), "cause": cause}}

    def close(self, seed: int, *, has_reward: bool) -> dict[str, Any]:
        seed_generators(seed)
        reward = self.awaited(self.environment.get_reward()) if has_reward else None
        if reward is not None and not hasattr(reward, "__float__"):
            sys.exit(f"it returned {type(reward).__name__}, expected a number or None")
        reward = math.nan if reward is None else float(reward)
        if math.isinf(reward):
            sys.exit("it returned Infinity, expected a finite number or None")
        attributes = attributes_of(self.environment, self.settings["attributes_bytes_max"], has_types=self.settings["has_python_types"])
        # Runs the environment's `__del__`, because the process ends without any clean-up.
        self.environment = None
        gc.collect()
        return {"closed": {"reward": None if math.isnan(reward) else reward, "attributes": attributes}}

    def outcome_of(self, line: bytes) -> bytes:
        ((name, fields),) = json.loads(line).items()
        try:
            return json.dumps(getattr(self, name)(**fields), allow_nan=False).encode()
        except BaseException as error:
            if name == "call":
                raise
            return failure(error)

    def serve(self, tasks: int, outcomes: int) -> None:
        own = os.getpid()
        # Asynchronous clients stay bound to their first loop, so all calls share one. In Python 3.9, a lock or
        # a queue takes the current loop when it is made, which may be before anything is awaited.
        self.loop = asyncio.new_event_loop()
        asyncio.set_event_loop(self.loop)
        with open(tasks, "rb", closefd=False) as lines, open(outcomes, "wb", closefd=False) as replies:
            for line in lines:
                outcome = self.outcome_of(line)
                # A tool has forked, and its child has returned too.
                if os.getpid() != own:
                    return
                with contextlib.suppress(OSError, ValueError):
                    end_line()
                replies.write(outcome + b"\n")
                replies.flush()


def failure(error: BaseException) -> bytes:
    """Returns the outcome that ends the run."""
    return json.dumps({"error": cut(reported(error), CAUSE_BYTES_MAX)}).encode()
