"""Fleetune's side of compare-sweeps."""

import json
import resource
import time
from pathlib import Path

import local_fleet
import process
import sweep_phases
from sweep_work import Json

NAME = "search"


def seconds_of_others() -> float:
    """Returns the machine's CPU time, less that of this process and of its children that have ended."""
    own = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return process.busy_seconds() - sum(it.ru_utime + it.ru_stime for it in own)


def search(program: Path, port: int, recipe: Json, agents: int, out: Path) -> Json:
    """Times a sweep from its submission until the best adapter is in OUT/adapter. OUT/sweep.json gets its jobs and logs."""
    # Each trial has all cores of its agent, as it has those of its worker in the peer.
    recipe = {**recipe, "name": NAME, "sweep": {**recipe["sweep"], "max_concurrent": agents}}
    others, launched = seconds_of_others(), time.time()
    with local_fleet.started(program, port, local_fleet.shares(agents)) as fleet:
        records = fleet.home / "data/coordinator/jobs"
        with sweep_phases.step_times(records) as steps:
            begun = time.time()
            fleet.run("sweep", fleet.file_of(recipe), "--wait")
            fleet.run("adapters", "pull", NAME, "--out", out / "adapter")
            ended = time.time()
        sweep = json.loads(fleet.run("sweep", "show", NAME))
        for job in sweep["jobs"]:
            job["log"] = [json.loads(line) for line in fleet.run("job", "logs", job["id"]).splitlines()]
        (out / "sweep.json").write_text(json.dumps(sweep))
        phases = sweep_phases.divide(sweep["jobs"], records, steps, begun, ended) if agents == 1 else {}
    return {
        "seconds": ended - begun,
        "cores_of_others": (seconds_of_others() - others) / (time.time() - launched),
        "phases": phases,
        "steps": sum(job["steps"] or 0 for job in sweep["jobs"]),
        "best_rate": float(sweep["best_values"]["learning_rate"]),
        "best_loss": sweep["best_value"],
        "loss_first": json.loads((out / "adapter/report.json").read_text())["loss_first"],
        "trials": [
            {"rate": float(trial["values"]["learning_rate"]), "losses": {it["step"]: it["value"] for it in trial["results"]}}
            for trial in sweep["trials"]
        ],
    }
