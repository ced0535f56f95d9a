"""Runs a researcher's day on a fleet with TLS and tokens, and loads its results by name in PEFT and transformers.

    python3 run_day.py WORK

WORK is a new folder. Exits 1 when a check fails.
"""

import csv
import io
import math
import shutil
import statistics
import sys
from pathlib import Path

import with_hub
from programs import run
from secured import PROGRAM, fleetune, secured_fleet, wait_until

DEMO = Path(__file__).resolve().parents[2] / "cli/assets/demo"
SHORT = ["--set", "max_steps=20"]


def submit_three(ann: dict[str, str], work: Path, base: Path) -> None:
    """Submits a job that learns nothing, one that learns, and one that overfits and never ends."""
    recipe, held_out = work / "recipe.yaml", DEMO / "held_out.jsonl"
    run(PROGRAM, "init", base, DEMO / "data.jsonl", "--out", recipe, env=ann)
    assert "test_split_size" in recipe.read_text()
    submit = ["submit", recipe, "--set", "test_split_size=null", "--set", f"eval_dataset={held_out}", "--set", "eval_steps=10"]
    endless = ["--set", "max_steps=1000000", "--set", "lr_scheduler_type=constant", "--set", "load_best_model_at_end=false"]
    changes = [["--set", "learning_rate=1e-9", *SHORT], ["--set", "learning_rate=2e-3", *SHORT], ["--set", "learning_rate=2e-2", *endless]]
    assert [fleetune(ann, *submit, *change)["id"] for change in changes] == [1, 2, 3]
    run(PROGRAM, "job", "wait", "1-2", env=ann)


def stop_at_best(ann: dict[str, str], pulled: Path) -> None:
    """Stops job 3 once its validation loss rises, and checks that the pulled weights are those of its best evaluation."""

    def overfits() -> bool:
        job = fleetune(ann, "job", "show", 3)
        return job["eval_loss"] is not None and job["eval_loss"] > job["eval_loss_best"] + 0.01

    wait_until("the validation loss rises", overfits)
    run(PROGRAM, "job", "stop", 3, "--wait", env=ann)
    run(PROGRAM, "adapters", "pull", 3, "--out", pulled, env=ann)
    steps = fleetune(ann, "job", "metrics", 3, "--format", "json")
    best = min(step["eval_loss"] for step in steps if step.get("eval_loss") is not None)
    # The adapter knows its base.
    [measured] = fleetune(ann, "eval", pulled, "--data", DEMO / "held_out.jsonl")
    assert math.isclose(measured["loss"], best, abs_tol=1e-4), (measured, best)
    assert fleetune(ann, "job", "show", 3)["eval_loss"] == best


def clone_and_compare(ann: dict[str, str]) -> None:
    """Repeats the best complete job with another seed as job 4, and checks the comparison of all four."""
    ranked = fleetune(ann, "compare", "1-3")["jobs"]
    best = next(job["id"] for job in ranked if job["complete"])
    assert best == 2, ranked
    assert fleetune(ann, "job", "clone", best, "--set", "seed=7", "--wait")["id"] == 4

    compared = fleetune(ann, "compare", "1-4")
    jobs = {job["id"]: job for job in compared["jobs"]}
    losses = {number: job["metrics"]["eval_loss"]["value"] for number, job in jobs.items()}
    assert list(losses.values()) == sorted(losses.values())
    assert losses == {number: fleetune(ann, "job", "show", number)["eval_loss"] for number in jobs}
    assert {"learning_rate", "seed"} <= set(compared["keys"]) and "r" not in compared["keys"]
    assert (jobs[3]["status"], jobs[3]["device"], jobs[4]["values"]["seed"]) == ("stopped", "cpu", 7)
    [seeds] = [group["metrics"]["eval_loss"] for group in compared["groups"] if sorted(group["jobs"]) == [2, 4]]
    both = [losses[2], losses[4]]
    assert math.isclose(seeds["mean"], statistics.mean(both)) and math.isclose(seeds["std"], statistics.stdev(both))
    table = csv.DictReader(io.StringIO(run(PROGRAM, "compare", "1-4", "--csv", env=ann)))
    assert [float(row["eval_loss"]) for row in table] == list(losses.values())


def load_by_name(ann: dict[str, str], work: Path, base: Path, stopped: Path) -> None:
    """Loads the stopped job, the clone, a merge and a full fine-tuning, and compares logits with their pulled folders."""
    run(PROGRAM, "merge", 4, "--fleet", "--wait", env=ann)
    whole = work / "whole.yaml"
    # This name of the base has the form of the hub's names.
    whole.write_text(f"model_name_or_path: lab/tiny\ndataset_name: {DEMO / 'data.jsonl'}\nmax_length: 64\nmax_steps: 2\nlearning_rate: 0.01\n")
    run(PROGRAM, "submit", whole, "--set", "use_peft=false", "--wait", env=ann)
    pulled = {job: work / f"job-{job}" for job in (4, 5, 6)}
    for job, folder in pulled.items():
        run(PROGRAM, "adapters", "pull", job, "--out", folder, env=ann)
    with_hub.aim_at(ann, work / "cache")
    with_hub.check_adapter(3, base, stopped)
    with_hub.check_snapshot("jobs/3", stopped, revision="best")
    with_hub.check_adapter(4, base, pulled[4], has_named_base=True)
    with_hub.check_model(5, base, pulled[5])
    with_hub.check_model(6, base, pulled[6])
    with_hub.check_snapshot("jobs/last", pulled[6])
    with_hub.check_client(4, ann)


def main(work: Path) -> None:
    base, stopped = Path(shutil.copytree(DEMO / "model", work / "lab/tiny")), work / "stopped"
    with secured_fleet(work) as ann:
        submit_three(ann, work, base)
        stop_at_best(ann, stopped)
        clone_and_compare(ann)
        load_by_name(ann, work, base, stopped)
    print("day: a stopped job, a clone, a merge and a full fine-tuning load by name with the logits of their pulled folders")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
