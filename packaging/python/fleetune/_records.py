"""Turns the program's output into rows of a table."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

# One JSON object of the program's output.
Record = dict[str, Any]


def with_nan(steps: Sequence[Record]) -> list[Record]:
    """Gives all steps the same keys. JSON has null for a number that is not finite; that and a missing number become NaN."""
    keys = dict.fromkeys(key for step in steps for key in step)
    return [{key: number(step.get(key)) for key in keys} for step in steps]


def comparison_rows(comparison: Record) -> list[Record]:
    """Flattens the output of `fleetune compare`. A validation metric NAME has its best value in NAME_best."""
    if "models" in comparison:
        return [scored_row(model, comparison["metrics"]) for model in comparison["models"]]
    rows = []
    for job in comparison["jobs"]:
        row = {"job": job["id"], "name": job["name"], "status": job["status"], **job["values"]}
        for metric in comparison["metrics"]:
            measured = job["metrics"].get(metric["name"], {})
            row[metric["name"]] = number(measured.get("value"))
            if metric["source"] == "held_out":
                row[metric["name"] + "_best"] = number(measured.get("best"))
        rows.append(row | {key: job[key] for key in ("steps", "gpu_hours", "device", "user")})
    return rows


def scored_row(model: Record, metrics: Sequence[Record]) -> Record:
    """Flattens a row of a comparison with registered versions, which has no recipe keys."""
    scores = {metric["name"]: number(model["scores"].get(metric["name"])) for metric in metrics}
    return {"model": model["reference"], "aliases": model["aliases"], "from": model["from"], **scores}


def number(value: float | None) -> float:
    return math.nan if value is None else value
