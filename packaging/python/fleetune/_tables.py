"""Writes rows in memory to temporary files, which the program reads as it reads any dataset."""

from __future__ import annotations

import datetime
import decimal
import hashlib
import json
import math
import os
import tempfile
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Union

# The name of a dataset, or its rows: dicts, a DataFrame of pandas or Polars, an Arrow table or a `datasets.Dataset`.
Data = Union[str, "os.PathLike[str]", Iterable[Any]]
# Recipe keys that name datasets.
DATA_KEYS = ("dataset_name", "eval_dataset", "eval_tasks")


@dataclass(frozen=True)
class Tables:
    """A folder for the rows of one command."""

    folder: Path

    def name(self, data: Data, what: str) -> str:
        """Returns the name of a dataset. Rows are written to a file that is named after its content."""
        if isinstance(data, (str, os.PathLike)):
            return os.fspath(data)
        path, digest = self.folder / "rows", hashlib.sha256()
        with path.open("wb") as file:
            for index, row in enumerate(rows_of(data, what)):
                line = json_line(row, f"{what}, row {index}")
                digest.update(line)
                file.write(line)
            if file.tell() == 0:
                raise ValueError(f"{what} has no rows")
        return str(path.replace(self.folder / f"rows-{digest.hexdigest()[:12]}.jsonl"))

    def in_keys(self, keys: Mapping[str, Any]) -> dict[str, Any]:
        """Returns recipe keys, also those of a sweep, with files in place of rows."""
        named = dict(keys)
        for key, value in keys.items():
            last = str(key).rpartition(".")[2]
            if last in DATA_KEYS and value is not None:
                named[key] = self._names(value, f"`{key}`")
            elif last in ("sweep", "parameters") and isinstance(value, Mapping):
                named[key] = self.in_keys(value)
        return named

    def _names(self, value: Any, what: str) -> object:
        if isinstance(value, Mapping) and not {"value", "values"}.isdisjoint(value):
            return {key: self._names(part, what) if key in ("value", "values") else part for key, part in value.items()}
        if type(value).__name__ == "ndarray":
            value = value.tolist()
        if isinstance(value, (list, tuple)) and not (value and isinstance(value[0], Mapping)):
            return [None if part is None else self._names(part, what) for part in value]
        return self.name(value, what)


@contextmanager
def temporary_tables() -> Iterator[Tables]:
    with tempfile.TemporaryDirectory(prefix="fleetune-") as folder:
        yield Tables(Path(folder))


def rows_of(data: Any, what: str) -> Iterable[object]:
    """Recognises a table by its methods, so that no library is imported."""
    if isinstance(data, Mapping):
        raise TypeError(f"{what} is a dict of {list(data)[:5]}; expected one split, a DataFrame or a list of rows")
    if hasattr(data, "itertuples"):
        names = [str(name) for name in data.columns]
        if len(set(names)) < len(names):
            raise ValueError(f"{what} has two columns of one name: {names}")
        return (dict(zip(names, cells)) for cells in data.itertuples(index=False, name=None))
    if hasattr(data, "iter_rows"):
        return (dict(zip(data.columns, cells)) for cells in data.iter_rows())
    if hasattr(data, "to_batches"):
        return (row for batch in data.to_batches(1000) for row in batch.to_pylist())
    # In these formats, a row of a `datasets.Dataset` is a table.
    if hasattr(data, "with_format") and getattr(data, "format", {}).get("type") in ("pandas", "arrow", "polars"):
        data = data.with_format(None)
    if not isinstance(data, Iterable):
        raise TypeError(f"{what} is of type {type(data).__name__}; expected a path, a list of dicts, a DataFrame or a Dataset")
    return data


def json_line(row: object, place: str) -> bytes:
    if not isinstance(row, Mapping):
        raise TypeError(f"{place} is of type {type(row).__name__}; expected a dict of columns")
    cells = {str(name): cell(value, f"{place}, column `{name}`") for name, value in row.items()}
    return json.dumps(cells).encode() + b"\n"


def cell_text(value: object, place: str) -> str:
    """Returns a cell as a CSV file has it: a missing value is empty, and a list or dict is JSON."""
    plain = cell(value, place)
    if isinstance(plain, (list, dict)):
        return json.dumps(plain, ensure_ascii=False)
    return "" if plain is None else str(plain)


def cell(value: Any, place: str) -> object:
    """Returns a value that JSON can hold. All marks of a missing value become None."""
    kind = type(value).__name__
    if value is None or kind in ("NAType", "NaTType"):
        return None
    if isinstance(value, (str, int)):
        return value
    if isinstance(value, float):
        if math.isinf(value):
            raise ValueError(f"{place} is {value}; expected a finite number")
        return None if math.isnan(value) else value
    if isinstance(value, Mapping):
        return {str(key): cell(part, place) for key, part in value.items()}
    if isinstance(value, (list, tuple)):
        return [cell(part, place) for part in value]
    if isinstance(value, (datetime.date, datetime.time, decimal.Decimal, uuid.UUID, Path)) or kind == "datetime64":
        return None if str(value) in ("NaT", "NaN") else str(value)
    # Through its text, NumPy's float32 0.1 stays 0.1.
    if kind in ("float16", "float32", "longdouble"):
        return cell(float(str(value)), place)
    if hasattr(value, "tolist"):
        return cell(value.tolist(), place)
    raise TypeError(f"{place} is of type {kind}; expected text, a number, a list or a dict, so convert or drop the column")
