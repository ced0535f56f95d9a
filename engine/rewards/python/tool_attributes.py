"""Attributes of an environment as JSON values, for the rewards that take `environments`.

Programs and servers get the public ones that JSON holds. Python rewards also get the others, which stand under `STATE` in
a form that `reward.py` turns into values again. That form names no code to run, since a model may control this process.
"""

from __future__ import annotations

import collections
import contextlib
import enum
import inspect
import json
import math
import numbers
import os
import re
import sys
import types
from typing import Any

from reward import is_installed

STATE = "__state__"
DEPTH_MAX = 32
COLLECTIONS = (tuple, set, frozenset, collections.deque)
INTEGERS = range(-(2**63), 2**64)
SURROGATE = re.compile("[\ud800-\udfff]")


def well_formed(text: str) -> str:
    """Replaces the surrogates that UTF-8 cannot hold, such as those of `surrogateescape`."""
    return SURROGATE.sub("\ufffd", text)


class Converter:
    """Converter of one value. It gives up early on a large value, such as a data set that an environment holds."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_left = bytes_max

    def count(self, value: Any, depth: int) -> None:
        self.bytes_left -= 2 + len(value) if isinstance(value, (str, bytes)) else 2
        if self.bytes_left < 0 or depth > DEPTH_MAX:
            raise ValueError

    def plain(self, value: Any, depth: int = 0) -> Any:
        """Returns a value that JSON holds without loss, with lists for tuples, or raises `ValueError`."""
        self.count(value, depth)
        if value is None or isinstance(value, (bool, getattr(sys.modules.get("numpy"), "bool_", bool))):
            return None if value is None else bool(value)
        if isinstance(value, str):
            return well_formed(value)
        if isinstance(value, numbers.Integral):
            if int(value) in INTEGERS:
                return int(value)
        elif isinstance(value, numbers.Real) and math.isfinite(value):
            return float(value)
        if isinstance(value, (list, tuple)):
            return [self.plain(item, depth + 1) for item in value]
        if isinstance(value, dict) and all(isinstance(key, str) for key in value):
            return {self.plain(key): self.plain(item, depth + 1) for key, item in value.items()}
        raise ValueError

    def typed(self, value: Any, depth: int = 0) -> Any:
        """Returns a scalar, a list, or `{KIND: [ARGUMENT, …]}` for any other type, or raises `ValueError`."""
        found = kind_of(value, self.bytes_left)
        if found is None and not isinstance(value, list):
            return self.plain(value, depth)
        self.count(value, depth)
        if found is None:
            return [self.typed(item, depth + 1) for item in value]
        kind, parts = found
        return {kind: self.typed(parts, depth + 1)}


def is_own(cls: type) -> bool:
    """Returns whether a class is from the user's files. An object of a library, such as a connection, is not copied."""
    path = getattr(sys.modules.get(cls.__module__), "__file__", None)
    return path is not None and not is_installed(os.path.realpath(path))


def place_of(cls: type) -> list[str]:
    return [cls.__module__, cls.__qualname__]


def kind_of(value: Any, items_max: int) -> tuple[str, list[Any]] | None:
    """Returns how to build a value that JSON lacks, and from what; `None` for a list, a scalar and an unknown type."""
    cls = type(value)
    if isinstance(value, enum.Enum):
        return "member", [*place_of(cls), value.name, value.value, isinstance(value, (str, int, float))]
    if isinstance(value, (*COLLECTIONS, dict, bytes)) and len(value) > items_max:
        raise ValueError
    if isinstance(value, tuple) and hasattr(value, "_asdict"):
        return "record", [*place_of(cls), value._asdict()]
    if isinstance(value, dict):
        items = [list(item) for item in value.items()]
        if isinstance(value, collections.defaultdict) and value.default_factory:
            return "defaultdict", [items, value.default_factory()]
        return "counter" if isinstance(value, collections.Counter) else "dict", [items]
    if isinstance(value, COLLECTIONS):
        return next(it.__name__ for it in COLLECTIONS if isinstance(value, it)), [list(value)]
    return kind_of_single(value, items_max)


def kind_of_single(value: Any, items_max: int) -> tuple[str, list[Any]] | None:
    cls, numpy = type(value), sys.modules.get("numpy")
    if isinstance(value, bytes):
        return "bytes", [value.hex()]
    if isinstance(value, float) and not math.isfinite(value):
        return "float", [str(value)]
    if isinstance(value, int) and int(value) not in INTEGERS:
        return "int", [hex(value)]
    if numpy and isinstance(value, numpy.ndarray) and value.size <= items_max:
        return "array", [value.tolist(), value.dtype.str]
    if cls is not types.SimpleNamespace and (not is_own(cls) or isinstance(value, (list, str, numbers.Number))):
        return None
    slots = [name for name, member in inspect.getmembers(cls, inspect.ismemberdescriptor) if not name.startswith("__")]
    fields = {name: getattr(value, name) for name in slots if hasattr(value, name)}
    return "object", [*(place_of(cls) if is_own(cls) else ["", ""]), {**fields, **getattr(value, "__dict__", {})}]


def forms_of(environment: Any, name: str, bytes_max: int, *, has_types: bool) -> dict[str, Any]:
    """Returns the `plain` form of a public attribute, and the `typed` one if that says more. Either may be missing.

    With `needs_types`, a Python reward would compute with other values if it got the plain form.
    """
    forms: dict[str, Any] = {}
    # TRL evaluates no property that is not read, so one that fails is no error yet.
    with contextlib.suppress(Exception):
        value = getattr(environment, name)
        with contextlib.suppress(ValueError):
            forms.update({} if name.startswith("_") else {"plain": Converter(bytes_max).plain(value)})
        if has_types and ("plain" not in forms or not is_same(value, forms["plain"])):
            forms["needs_types"] = True
            forms["typed"] = Converter(bytes_max).typed(value)
            if "plain" in forms and forms["typed"] == forms["plain"]:
                del forms["needs_types"], forms["typed"]
    return forms


def is_same(value: Any, plain: Any) -> bool:
    """Returns whether a value has only the types of its `plain` form."""
    if type(value) is not type(plain):
        return False
    if isinstance(plain, dict):
        return all(map(is_same, value.values(), plain.values()))
    return not isinstance(plain, list) or all(map(is_same, value, plain))


def fitting(values: dict[str, Any], bytes_max: int) -> tuple[dict[str, Any], int]:
    """Returns the values that fit without the largest, and the bytes that are left."""
    sizes, kept = {name: len(json.dumps({name: value})) for name, value in values.items()}, {}
    for name in sorted(sizes, key=sizes.__getitem__):
        if sizes[name] <= bytes_max:
            kept[name] = values[name]
            bytes_max -= sizes[name]
    return kept, bytes_max


def attributes_of(environment: Any, bytes_max: int, *, has_types: bool) -> dict[str, Any]:
    """Returns the public attributes and properties that JSON holds, and the `STATE` if the run `has_types`."""
    names = [name for name in dir(environment) if not name.startswith("__" if has_types else "_") and name == well_formed(name)]
    # A private property may change the others, so it is evaluated last.
    names.sort(key=lambda name: name.startswith("_") and name not in getattr(environment, "__dict__", ()))
    forms = {name: forms_of(environment, name, bytes_max, has_types=has_types) for name in names}
    public, bytes_left = fitting({name: it["plain"] for name, it in forms.items() if "plain" in it}, bytes_max)
    values, _ = fitting({name: it["typed"] for name, it in forms.items() if "typed" in it}, bytes_left)
    uncopied = [name for name in names if name not in values and (name not in public or "needs_types" in forms[name])]
    state = {"class": place_of(type(environment)), "values": values, "uncopied": uncopied}
    return {**public, STATE: state} if has_types else public
