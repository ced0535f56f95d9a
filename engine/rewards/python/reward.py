"""Runs reward functions with TRL's signature for Fleetune.

    rewards:
      - command: [python3, reward.py, my_rewards.py:function]

The argument is `FILE.py:FUNCTION` or `MODULE:FUNCTION`. Needs Python 3.9 or newer.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import importlib.util
import inspect
import json
import math
import os
import statistics
import sys
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any, TextIO

# Fleetune looks for this line, and then asks one process for all functions of a file.
TAKES_SEVERAL_FUNCTIONS = True


def load(place: str) -> ModuleType:
    """Returns the module that `FILE.py` or `MODULE` names."""
    if not place.endswith(".py"):
        sys.path.insert(0, os.getcwd())
        return importlib.import_module(place)
    path = Path(place).resolve()
    spec = importlib.util.spec_from_file_location(path.stem, path)
    if spec is None or not path.is_file():
        sys.exit(f"there is no file {path}")
    sys.path.insert(0, str(path.parent))
    module = importlib.util.module_from_spec(spec)
    sys.modules.setdefault(path.stem, module)
    # Cached bytecode would hide an edit within the same second.
    exec(compile(path.read_bytes(), path, "exec", dont_inherit=True), vars(module))  # noqa: S102
    return module


def warn_of_neighbours(own: ModuleType) -> None:
    """Names the imported modules beside a file, which do not travel with it."""
    folder = Path(own.__file__ or "").parent
    for name, module in list(sys.modules.items()):
        if "." not in name and module is not own:
            places = (str(folder / f"{name}.py"), str(folder / name / "__init__.py"))
            if getattr(module, "__file__", None) in places:
                print(f"warning: it imports its neighbour `{name}`, which a job would lack")


def end_line() -> None:
    """Ends a line that the user's code has left open. Fleetune drops empty lines."""
    print(file=sys.stderr, flush=True)


class Call:
    """One function's part of a request."""

    def __init__(self, name: str, replies: TextIO) -> None:
        self.name, self.replies = name, replies
        self.scores: Any = None
        self.metrics: dict[str, list[float]] = {}

    @contextlib.contextmanager
    def blamed(self) -> Iterator[None]:
        """Ends the process on an error, with a reply that names the function."""
        try:
            yield
            end_line()
        except (Exception, SystemExit) as error:  # noqa: BLE001
            end_line()
            frames = error.__traceback__
            while frames and frames.tb_frame.f_globals is globals():
                frames = frames.tb_next
            cause = str(error)
            if frames or not isinstance(error, SystemExit):
                traceback.print_exception(type(error), error, frames)
                cause = f"{type(error).__name__}: {error}"
            print(json.dumps({"error": cause, "function": self.name}), file=self.replies, flush=True)
            os._exit(1)

    def log_metric(self, name: str, value: float) -> None:
        if math.isfinite(value):
            self.metrics.setdefault(str(name), []).append(float(value))

    def start(self, module: ModuleType, offered: dict[str, Any]) -> None:
        with self.blamed():
            function = getattr(module, self.name, None)
            if not callable(function):
                sys.exit(f"{module.__name__} has no function `{self.name}`")
            self.scores = function(**taken(function, {**offered, "log_metric": self.log_metric}))

    async def finish(self) -> dict[str, Any]:
        with self.blamed():
            scores = await self.scores if inspect.isawaitable(self.scores) else self.scores
            if isinstance(scores, (str, dict)) or not hasattr(scores, "__iter__"):
                sys.exit(f"the function returned {type(scores).__name__}, expected a list of numbers")
            numbers = [math.nan if score is None else float(score) for score in scores]
            if any(map(math.isinf, numbers)):
                sys.exit("the function returned Infinity, expected finite numbers, or None")
            return {
                "rewards": [None if math.isnan(number) else number for number in numbers],
                "metrics": {name: statistics.fmean(logged) for name, logged in self.metrics.items()},
            }


def arguments(request: dict[str, Any]) -> dict[str, Any]:
    """Returns TRL's keyword arguments."""
    state = SimpleNamespace(
        global_step=request["step"],
        max_steps=request["steps_total"],
        epoch=request.get("epoch", 0.0),
        is_local_process_zero=True,
        is_world_process_zero=True,
    )
    return {
        **{name: part for name, part in request.items() if name.startswith("completion_")},
        **request["columns"],
        **{name: request[name] for name in ("prompts", "completions", "completion_ids")},
        "trainer_state": state,
        "log_extra": lambda column, values: None,
    }


def taken(function: Callable[..., Any], offered: dict[str, Any]) -> dict[str, Any]:
    """Returns those of the arguments that the function takes."""
    parameters = inspect.signature(function).parameters
    for name, parameter in parameters.items():
        is_named = parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if is_named and parameter.default is parameter.empty and name not in offered:
            sys.exit(f"the data has no column `{name}`; the function can take {', '.join(offered)}")
    if any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values()):
        return offered
    return {name: value for name, value in offered.items() if name in parameters}


def main() -> None:
    if len(sys.argv) != 2 or not (":" in sys.argv[1] or sys.argv[1].endswith(".py")):
        sys.exit(__doc__)
    # A `python` reward names only its file.
    place, name = (sys.argv[1], "") if sys.argv[1].endswith(".py") else sys.argv[1].rsplit(":", 1)
    # The protocol moves to descriptors of its own, which the function and its children cannot touch.
    requests = os.fdopen(os.dup(0), encoding="utf-8")
    replies = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    # Asynchronous clients stay bound to their first loop, so all calls share one.
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    with Call("", replies).blamed():
        module = load(place)
    if not name:
        warn_of_neighbours(module)
    for line in requests:
        request = json.loads(line)
        offered = arguments(request)
        calls = [Call(function, replies) for function in request.get("functions", [name])]
        # As in TRL, plain functions run in order, and then the asynchronous ones together.
        for call in calls:
            call.start(module, offered)
        results = loop.run_until_complete(asyncio.gather(*(loop.create_task(it.finish()) for it in calls)))
        reply = {"results": results} if "functions" in request else results[0]
        print(json.dumps(reply), file=replies, flush=True)


if __name__ == "__main__":
    main()
