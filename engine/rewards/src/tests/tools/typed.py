"""Tools and rewards with types that JSON lacks."""

from __future__ import annotations

import collections
import copy
import dataclasses
import enum
import math
import threading
from typing import Any, Optional, Union


class Fruit(enum.Enum):
    FIG = "fig"
    LIME = "lime"


def show(
    fruit: Optional[Fruit] = None,  # noqa: UP045
    pairs: Optional[list[tuple[Fruit, int]]] = None,  # noqa: UP045
    by_day: Optional[dict[int, float]] = None,  # noqa: UP045
    count: Optional[int] = None,  # noqa: UP045
    key: Union[int, str, None] = None,  # noqa: UP007
) -> list[Any]:
    """Returns the arguments that are given.

    Args:
        fruit: A fruit.
        pairs: Fruits with their numbers.
        by_day: Weights.
        count: A number.
        key: A number or a name.
    """
    return [it for it in (fruit, pairs, by_day, count, key) if it is not None]


@dataclasses.dataclass(frozen=True)
class Move:
    fruit: Fruit
    place: tuple[int, int]


def state() -> dict[str, Any]:
    return {
        "path": (1, "a"),
        "seen": {Move(Fruit.FIG, (0, 1))},
        "_solved": True,
        "_counts": collections.Counter({Fruit.LIME: 2}),
        "_lists": collections.defaultdict(list, {(1, 2): [b"x", math.inf, 2**70]}),
    }


class Store:
    def _size(self) -> int:
        return len(vars(self)["seen"])


class Shelf(Store):
    def reset(self) -> None:
        vars(self).update(state(), _lock=threading.Lock())

    def _size(self) -> int:
        return 2 * super()._size()


class LongShelf(Shelf):
    """Its pairs fit as lists, but not as tuples."""

    def reset(self) -> None:
        self.pairs = [(i, i) for i in range(2500)]


def has_pair(environments: list[Any]) -> list[float]:
    return [float((1, 1) in it.pairs) for it in environments]


def is_whole(environments: list[Any]) -> list[float]:
    [it] = map(copy.deepcopy, environments)
    same = all(getattr(it, name) == value and type(getattr(it, name)) is type(value) for name, value in state().items())
    return [float(same and isinstance(it, Shelf) and it._size() == 2 and it._lists["other"] == [] and not hasattr(it, "absent"))]


def with_default(environments: list[Any]) -> list[float]:
    return [float(getattr(it, "_lock", None) is None) for it in environments]
