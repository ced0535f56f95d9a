"""Turns the runs of compare-sweeps into entries of bench/results/sweeps.json."""

import math
import statistics
from collections.abc import Iterator

from sweep_phases import PHASES
from sweep_work import PEER, Json

# Relative difference of two first losses that rounding explains.
LOSS_TOLERANCE = {"float32": 1e-3, "bfloat16": 2e-2}


def peer_of(run: Json, runs: list[Json]) -> Json | None:
    """Returns the peer's run of the same work as one of ours."""
    return next((it for it in runs if it is not run and it["name"] == PEER and it["recipe"] == run["recipe"]), None)


def faults(runs: list[Json]) -> Iterator[str]:
    """Names the runs that did other work than the peer."""
    for run in runs:
        if peer := peer_of(run, runs):
            if not math.isclose(run["loss_first"], peer["loss_first"], rel_tol=LOSS_TOLERANCE[run["recipe"]["dtype"]]):
                yield f"{run['task']}: the first loss of {run['name']} is {run['loss_first']}, of the peer {peer['loss_first']}"
            own, other = (([it["rate"] for it in side], {step for it in side for step in it["losses"]}) for side in (run["trials"], peer["trials"]))
            if run["mode"] == "time" and own != other:
                yield f"{run['task']}: the rates and rungs of {run['name']} are {own}, of the peer {other}"
            elif run["mode"] == "time" and "init_adapter" in run["recipe"]:
                # DPO's first loss is always ln 2, but both sides begin with one adapter. The lowest rate amplifies rounding least.
                ours, theirs = (next(iter(min(it["trials"], key=lambda trial: trial["rate"])["losses"].values())) for it in (run, peer))
                if not math.isclose(ours, theirs, rel_tol=LOSS_TOLERANCE[run["recipe"]["dtype"]]):
                    yield f"{run['task']}: the loss of {run['name']} at the first rung is {ours}, of the peer {theirs}"


def mean_and_error(values: list[float], digits: int = 3) -> str:
    return f"{statistics.mean(values):.{digits}f} ± {statistics.stdev(values) / math.sqrt(len(values)):.{digits}f}"


def times(runs: list[Json]) -> Json:
    rows = []
    ratios: dict[str, list[tuple[float, float]]] = {}
    for run in runs:
        cells = ["", ""]
        if peer := peer_of(run, runs):
            whole = peer["seconds"] / run["seconds"]
            equal = (peer["seconds"] + peer["phases"]["steps"] * (run["steps"] / peer["steps"] - 1)) / run["seconds"]
            ratios.setdefault(run["name"], []).append((whole, equal))
            cells = [f"{whole:.2f}", f"**{equal:.2f}**"]
        rows.append([run["task"], run["name"], f"{run['seconds']:.0f}", run["steps"], *cells])
    notes = ["The last column gives the peer as many steps as Fleetune took, at the peer's mean time for a step."]
    for name, found in ratios.items():
        whole, equal = map(statistics.geometric_mean, zip(*found, strict=True))
        notes.append(f"In the geometric mean, {name} is {whole:.2f} times as fast, or {equal:.2f} times with equal steps.")
    notes.append(f"Other processes kept at most {max(0, *(run['cores_of_others'] for run in runs)):.2f} cores busy.")
    return {"columns": ["task", "program", "seconds", "steps", "times as fast", "with equal steps"], "rows": rows, "notes": notes}


def phases(runs: list[Json]) -> Json:
    rows = [[phase, *(f"{run['phases'][phase]:.1f}" for run in runs)] for phase in PHASES]
    shares = [(run["phases"]["steps"] + run["phases"]["evaluation"]) / run["seconds"] for run in runs]
    rows.append(["share of steps and evaluation", *(f"{100 * share:.0f} %" for share in shares)])
    return {"columns": ["seconds", *(f"{run['task']}, {run['name']}" for run in runs)], "rows": rows}


def scores(runs: list[Json]) -> Json:
    def tested(found: Json) -> list[str]:
        return [mean_and_error([100 * it for it in found["accuracy"]], 0), mean_and_error(found["loss"])]

    rows: list[list[object]] = []
    for run in runs:
        if (before := [run["task"], "before the search", "", "", "", *tested(run["scores"]["before"]), ""]) not in rows:
            rows.append(before)
        gap = ""
        if peer := peer_of(run, runs):
            gap = mean_and_error([own - other for own, other in zip(run["scores"]["loss"], peer["scores"]["loss"], strict=True)])
        best = [f"{run['best_rate']:.1e}", f"{run['best_loss']:.3f}"]
        rows.append([run["task"], run["name"], len(run["trials"]), *best, *tested(run["scores"]), gap])
    columns = ["task", "program", "trials", "best rate", "validation loss", "test accuracy, %", "test loss", "less the peer's"]
    return {"columns": columns, "rows": rows}


def entries(runs: list[Json]) -> dict[str, Json]:
    """Returns the tables that have runs."""
    timed = [run for run in runs if run["mode"] == "time"]
    tables = {
        "times": (times, timed),
        "scores": (scores, timed),
        "phases": (phases, [run for run in timed if run["name"] != PEER]),
        "trials": (scores, [run for run in runs if run["mode"] == "trials"]),
    }
    return {name: table(own) for name, (table, own) in tables.items() if own}


def markdown(entry: Json) -> str:
    rows = [entry["columns"], ["---"] * len(entry["columns"]), *entry["rows"]]
    return "\n".join([*("| " + " | ".join(map(str, row)) + " |" for row in rows), "", *entry.get("notes", [])])
