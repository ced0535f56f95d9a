"""Turns Python values into words of a command line. A user's text never becomes a flag."""

from __future__ import annotations

import json
import math
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal, Union

from ._tables import Tables, cell_text

# The keys of a recipe, or the path of a file with them.
Recipe = Union[Mapping[str, Any], str, "os.PathLike[str]"]
# Weights of the best evaluation, or after the last saved step.
Weights = Literal["best", "latest"]
# Flags of the commands that queue jobs, without those that change what is printed.
JOB_FLAGS = ("name", "priority", "user", "gpu", "label", "tags", "note", "skip_check")


def options(**values: object) -> list[str]:
    """Returns `--name=value` for each value but None and False. True gives the bare flag, a list repeats it, a mapping is JSON."""
    words = []
    for name, value in values.items():
        flag = "--tag" if name == "tags" else "--" + name.replace("_", "-")
        for item in value if isinstance(value, (list, tuple, set)) else [value]:
            if item is True:
                words.append(flag)
            elif item is not None and item is not False:
                words.append(f"{flag}={to_json(item) if isinstance(item, Mapping) else item}")
    return words


def timeout_option(seconds: float | None) -> list[str]:
    """Returns `--timeout` in whole seconds, of which the program needs at least one."""
    if seconds is None or seconds == math.inf:
        return []
    return options(timeout=f"{max(1, math.ceil(seconds))}s")


def set_options(overrides: Mapping[str, Any] | None) -> list[str]:
    """Returns a `--set` for each key. None removes a key from the recipe."""
    words = []
    for key, value in (overrides or {}).items():
        if "=" in key:
            raise ValueError(f"{key!r} is not a key of a recipe; give the key and its value apart")
        words.append(f"--set={key}={to_json(value)}")
    return words


def job_options(overrides: Mapping[str, Any] | None, flags: Mapping[str, object], tables: Tables) -> list[str]:
    """Returns the words for the changes and flags of a new job."""
    for name in flags:
        if name not in JOB_FLAGS:
            raise TypeError(f"unexpected keyword argument {name!r}; expected one of {', '.join(JOB_FLAGS)}")
    return set_options(tables.in_keys(overrides or {})) + options(**flags)


def recipe_input(recipe: Recipe, tables: Tables) -> tuple[str, bytes]:
    """Returns the word that names a recipe, and the command's standard input."""
    if isinstance(recipe, Mapping):
        return "-", to_json(tables.in_keys(recipe)).encode()
    return str(absolute(recipe)), b""


def prompt_words(prompt: str | Mapping[str, object]) -> list[str]:
    """Returns the last words of `fleetune generate` for a prompt, or for the columns of a row."""
    if isinstance(prompt, str):
        return ["--", prompt]
    return [f"--column={name}=" + cell_text(value, f"column `{name}`") for name, value in prompt.items()]


def absolute(path: str | os.PathLike[str]) -> Path:
    """Returns a path that the program cannot take for a flag or a subcommand."""
    return Path(path).expanduser().absolute()


def to_json(value: object) -> str:
    # The program reads JSON as YAML, which has no surrogate pairs.
    return json.dumps(value, ensure_ascii=False, allow_nan=False, default=plain)


def plain(value: object) -> object:
    """Converts a value that `json` does not know: a path, a mapping, a range, a model's version, or a value of NumPy or PyTorch."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, range):
        return list(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    if hasattr(value, "reference"):
        return value.reference
    raise TypeError(f"a recipe cannot hold {value!r}; expected a string, number, bool, path, list or dict")
