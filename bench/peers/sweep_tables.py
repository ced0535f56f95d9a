"""Turns the runs of compare-sweeps into entries of bench/results/sweeps.json."""

import math
import statistics
from collections.abc import Iterator

from sweep_phases import PHASES
from sweep_work import PEER, PEERS, Json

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
            own, other = ((sorted(it["rate"] for it in side), {step for it in side for step in it["losses"]}) for side in (run["trials"], peer["trials"]))
            if run["mode"] != "trials" and own != other:
                yield f"{run['task']}: the rates and rungs of {run['name']} are {own}, of the peer {other}"
            elif run["mode"] == "time" and "init_adapter" in run["recipe"]:
                # DPO's first loss is always ln 2, but both sides begin with one adapter. The lowest rate amplifies rounding least.
                ours, theirs = (next(iter(min(it["trials"], key=lambda trial: trial["rate"])["losses"].values())) for it in (run, peer))
                if not math.isclose(ours, theirs, rel_tol=LOSS_TOLERANCE[run["recipe"]["dtype"]]):
                    yield f"{run['task']}: the loss of {run['name']} at the first rung is {ours}, of the peer {theirs}"


def mean_and_error(values: list[float], digits: int = 3) -> str:
    return f"{statistics.mean(values):.{digits}f} ± {statistics.stdev(values) / math.sqrt(len(values)):.{digits}f}"


def by_program(runs: list[Json]) -> dict[tuple[str, str], list[Json]]:
    """Groups the runs that differ only in their seed, by task and program."""
    groups: dict[tuple[str, str], list[Json]] = {}
    for run in runs:
        groups.setdefault((run["task"], run["name"]), []).append(run)
    return groups


def spread(values: list[float], digits: int) -> str:
    """Returns the median, and the range of several values."""
    low, middle, high = (f"{it:.{digits}f}" for it in (min(values), statistics.median(values), max(values)))
    return middle if len(values) == 1 else f"{middle} ({low}–{high})"


def work_of(run: Json) -> dict[str, int]:
    """Returns the number of steps and of evaluations, by the name of their phase."""
    return {"steps": run["steps"], "evaluation": sum(len(trial["losses"]) for trial in run["trials"])}


def ratio(run: Json, runs: list[Json]) -> float | None:
    """Returns how many times as fast one of our runs is as the stronger peer, for equal work and without imports."""

    def seconds(peer: Json) -> float:
        added = sum(peer["phases"][phase] * (count / work_of(peer)[phase] - 1) for phase, count in work_of(run).items())
        return float(peer["seconds"] - peer["phases"]["imports"] + added)

    peers = [it for it in runs if it["name"] in PEERS and it["recipe"] == run["recipe"]]
    return min(map(seconds, peers)) / run["seconds"] if peers and run["name"] not in PEERS else None


def times(runs: list[Json]) -> Json:
    rows = []
    for (task, name), group in by_program(runs).items():
        imports = [run["phases"].get("imports", 0) for run in group]
        seconds = spread([run["seconds"] - own for run, own in zip(group, imports, strict=True)], 0)
        steps, loss = (statistics.median(it) for it in zip(*((run["steps"], statistics.mean(run["scores"]["loss"])) for run in group), strict=True))
        ratios = [it for run in group if (it := ratio(run, runs))]
        cells = [f"{statistics.median(imports):.0f}" if any(imports) else "", f"{steps:.0f}", f"{loss:.3f}"]
        rows.append([task, name, len(group), seconds, *cells, f"**{spread(ratios, 2)}**" if ratios else ""])
    notes = [
        "Figures are medians over the orders of the trials, with their range.",
        "The last column compares each order with the faster peer, leaves out its imports, and gives it as many steps and evaluations as Fleetune took.",
        f"Other processes kept at most {max(0, *(run['cores_of_others'] for run in runs)):.2f} cores busy.",
    ]
    columns = ["task", "program", "orders", "seconds", "imports, seconds more", "steps", "winner's test loss", "times as fast"]
    return {"columns": columns, "rows": rows, "notes": notes}


def phases(runs: list[Json]) -> Json:
    groups = by_program(runs)
    rows = [[phase, *(f"{statistics.median(run['phases'][phase] for run in it):.1f}" for it in groups.values())] for phase in PHASES]
    shares = [[(run["phases"]["steps"] + run["phases"]["evaluation"]) / run["seconds"] for run in it] for it in groups.values()]
    rows.append(["share of steps and evaluation", *(f"{100 * statistics.median(it):.0f} %" for it in shares)])
    return {"columns": ["seconds, median", *(f"{task}, {name}" for task, name in groups)], "rows": rows}


def scores(runs: list[Json]) -> Json:
    def tested(found: Json) -> list[str]:
        return [mean_and_error([100 * it for it in found["accuracy"]], 0), mean_and_error(found["loss"])]

    rows: list[list[object]] = []
    for run in runs:
        if (before := [run["task"], "", "before the search", "", "", "", *tested(run["scores"]["before"]), ""]) not in rows:
            rows.append(before)
        gap = ""
        if peer := peer_of(run, runs):
            gap = mean_and_error([own - other for own, other in zip(run["scores"]["loss"], peer["scores"]["loss"], strict=True)])
        best = [f"{run['best_rate']:.1e}", f"{run['best_loss']:.3f}"]
        rows.append([run["task"], run["recipe"]["seed"], run["name"], len(run["trials"]), *best, *tested(run["scores"]), gap])
    columns = ["task", "seed", "program", "trials", "best rate", "validation loss", "test accuracy, %", "test loss", "less the peer's"]
    return {"columns": columns, "rows": rows}


def entries(runs: list[Json]) -> dict[str, Json]:
    """Returns the tables that have runs."""
    timed = [run for run in runs if run["mode"] == "time"]
    tables = {
        "times": (times, timed),
        "pool": (times, [run for run in runs if run["mode"] == "pool"]),
        "scores": (scores, timed),
        "phases": (phases, [run for run in timed if run["name"] not in PEERS]),
        "trials": (scores, [run for run in runs if run["mode"] == "trials"]),
    }
    return {name: table(own) for name, (table, own) in tables.items() if own}


def markdown(entry: Json) -> str:
    rows = [entry["columns"], ["---"] * len(entry["columns"]), *entry["rows"]]
    return "\n".join([*("| " + " | ".join(map(str, row)) + " |" for row in rows), "", *entry.get("notes", [])])
