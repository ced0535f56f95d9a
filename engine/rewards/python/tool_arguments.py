"""Arguments of a call in the types of their hints. A model writes JSON, which has neither members of an `Enum` nor tuples."""

from __future__ import annotations

import contextlib
import enum
import inspect
import json
import math
import typing
from collections.abc import Callable
from typing import Any

from tool_schema import UNIONS, schema_of_type, type_hints


class MismatchError(ValueError):
    """A value is not of the type of its hint."""


def scalar(value: Any, hint: type, *, is_exact: bool) -> Any:
    """Converts without loss. As in Python's own hints, an `int` is a `float` too, and a `bool` is no number here."""
    if not is_exact and isinstance(value, str):
        with contextlib.suppress(ValueError):
            value = json.loads(value) if hint is not str else value
    if type(value) is float and not math.isfinite(value):
        raise MismatchError
    if type(value) is hint or (hint is float and type(value) is int):
        return value
    if not is_exact and hint is int and type(value) is float and value.is_integer():
        return int(value)
    if not is_exact and hint is str and type(value) in (int, float):
        return str(value)
    raise MismatchError


def choice(value: Any, choices: list[tuple[Any, Any]], *, is_exact: bool) -> Any:
    """Returns what belongs to the first of the `choices` whose value is meant."""
    for written, meant in choices:
        with contextlib.suppress(MismatchError):
            if scalar(value, type(written), is_exact=is_exact) == written:
                return meant
    raise MismatchError


def container(value: Any, generic: type, parts: tuple[Any, ...], *, is_exact: bool) -> Any:
    if generic is dict and isinstance(value, dict):
        keys, items = parts or (Any, Any)
        # JSON writes each key as a text.
        return {converted(key, keys, is_exact=False): converted(item, items, is_exact=is_exact) for key, item in value.items()}
    if generic is dict or not isinstance(value, list):
        raise MismatchError
    hints = parts if generic is tuple and parts else (parts or (Any,)) * len(value)
    if len(hints) != len(value):
        raise MismatchError
    return generic(converted(item, hint, is_exact=is_exact) for item, hint in zip(value, hints))


def converted(value: Any, hint: Any, *, is_exact: bool) -> Any:
    """Returns a value in the type of a hint. Unless it `is_exact`, `"3"` and `3.0` stand for `3` too."""
    generic, parts = typing.get_origin(hint) or hint, typing.get_args(hint)
    if parts and generic in UNIONS:
        # `int | str` keeps the text "3".
        for member, exact in [(member, exact) for exact in (True, is_exact) for member in parts]:
            with contextlib.suppress(MismatchError):
                return converted(value, member, is_exact=exact)
        raise MismatchError
    if generic is typing.Literal:
        return choice(value, [(part, part) for part in parts], is_exact=is_exact)
    if isinstance(hint, enum.EnumMeta):
        return choice(value, [(member.value, member) for member in typing.cast("Any", hint)], is_exact=is_exact)
    if generic in (list, tuple, dict):
        return container(value, generic, parts, is_exact=is_exact)
    return scalar(value, hint, is_exact=is_exact) if hint in (str, int, float, bool, type(None)) else value


def typed_arguments(function: Callable[..., Any], arguments: Any) -> Any:
    """Converts the arguments of a call. The function itself refuses unknown and missing ones."""
    if not isinstance(arguments, dict):
        return arguments
    hints, parameters, typed = type_hints(function), inspect.signature(function).parameters, dict(arguments)
    for name, value in arguments.items():
        if name not in parameters or name not in hints or (value is None and parameters[name].default is None):
            continue
        try:
            typed[name] = converted(value, hints[name], is_exact=False)
        except MismatchError:
            found, expected = json.dumps(value, ensure_ascii=False)[:80], json.dumps(schema_of_type(hints[name]))
            raise TypeError(f"argument `{name}` is {found}, expected {expected}") from None
    return typed
