"""Runs a reward function with TRL's signature as a `command` of a Fleetune recipe.

    rewards:
      - command: [python3, reward.py, my_rewards.py:function]

The argument is `FILE.py:FUNCTION` or `MODULE:FUNCTION`. Needs Python 3.9 or newer.
"""

from __future__ import annotations

import asyncio
import importlib
import importlib.util
import inspect
import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any


def load(target: str) -> Callable[..., Any]:
    """Returns the function that `FILE.py:FUNCTION` or `MODULE:FUNCTION` names."""
    place, _, name = target.rpartition(":")
    if place.endswith(".py"):
        path = Path(place).resolve()
        spec = importlib.util.spec_from_file_location(path.stem, path)
        if spec is None or spec.loader is None or not path.is_file():
            sys.exit(f"there is no file {path}")
        sys.path.insert(0, str(path.parent))
        module = importlib.util.module_from_spec(spec)
        sys.modules.setdefault(path.stem, module)
        spec.loader.exec_module(module)
    else:
        sys.path.insert(0, os.getcwd())
        module = importlib.import_module(place)
    function: Callable[..., Any] | None = getattr(module, name, None)
    if not callable(function):
        sys.exit(f"{place} has no function `{name}`")
    return function


def arguments(function: Callable[..., Any], request: dict[str, Any]) -> dict[str, Any]:
    """Returns those of TRL's keyword arguments that the function takes."""
    offered = {
        **{name: part for name, part in request.items() if name.startswith("completion_")},
        **request["columns"],
        "prompts": request["prompts"],
        "completions": request["completions"],
        "completion_ids": request["completion_ids"],
        "trainer_state": SimpleNamespace(global_step=request["step"], max_steps=request["steps_total"]),
        "log_extra": lambda column, values: None,
        "log_metric": lambda name, value: None,
    }
    parameters = inspect.signature(function).parameters
    for name, parameter in parameters.items():
        is_named = parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if is_named and parameter.default is parameter.empty and name not in offered:
            sys.exit(f"the data has no column `{name}`; the function can take {', '.join(offered)}")
    if any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values()):
        return offered
    return {name: value for name, value in offered.items() if name in parameters}


def main() -> None:
    if len(sys.argv) != 2 or ":" not in sys.argv[1]:
        sys.exit(__doc__)
    # The protocol moves to descriptors of its own, which the function and its children cannot touch.
    requests = os.fdopen(os.dup(0), encoding="utf-8")
    replies = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    # Asynchronous clients stay bound to their first loop, so all calls share one.
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    function = load(sys.argv[1])
    for line in requests:
        scores = function(**arguments(function, json.loads(line)))
        if inspect.isawaitable(scores):
            scores = loop.run_until_complete(scores)
        if isinstance(scores, (str, dict)) or not hasattr(scores, "__iter__"):
            sys.exit(f"the function returned {type(scores).__name__}, expected a list of numbers")
        rewards = [None if score is None else float(score) for score in scores]
        print(json.dumps({"rewards": rewards}), file=replies, flush=True)


if __name__ == "__main__":
    main()
