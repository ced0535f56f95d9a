"""The sweep that runs during each upgrade, and what users see of it."""

import json
import subprocess
from pathlib import Path
from typing import Any

from fleet import OLD, Fleet, wait_for

MODEL = Path(__file__).resolve().parents[1] / "fixtures/releases/model.tar.gz"
STEPS = 60
RECIPE = {
    "name": "grid",
    "model_name_or_path": "model",
    "dataset_name": "rows.jsonl",
    "eval_dataset": "held.jsonl",
    "dataset_format": "tokenized",
    "max_steps": STEPS,
    # The only checkpoint is then the one that a stopped agent writes.
    "save_steps": 0,
    "lora_r": 2,
    "lora_dropout": 0.1,
    "max_length": 64,
    "per_device_train_batch_size": 8,
}
RATES = "[0.001,0.002,0.004,0.008,0.016]"

# Keys of a job whose values only a user changes, and those that stay once it has ended.
KEYS_OF_ANY_JOB = ["id", "name", "user", "tags", "submitted", "sweep", "sweep_values"]
KEYS_OF_AN_ENDED_JOB = [*KEYS_OF_ANY_JOB, "phase", "agent", "attempt", "ended", "steps", "loss", "eval_loss", "artifact"]


def submit(fleet: Fleet) -> None:
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", MODEL], cwd=fleet.folder, check=True)
    rows = [[3 + (row * 7 + column * 13) % 1000 for column in range(64)] for row in range(48)]
    for name, part in ("rows", rows[:44]), ("held", rows[44:]):
        lines = (json.dumps({"input_ids": row, "labels": row}) + "\n" for row in part)
        (fleet.folder / f"{name}.jsonl").write_text("".join(lines))
    (fleet.folder / "grid.json").write_text(json.dumps(RECIPE))
    fleet.run(OLD, f"sweep grid.json --set learning_rate={RATES}")


def jobs(fleet: Fleet, program: str) -> dict[int, Any]:
    return {job["id"]: job for job in fleet.run(program, "job list --all")}


def running_job(fleet: Fleet, agent: str) -> int:
    """Freezes the trainer of an agent, and returns its job."""

    def found() -> int | None:
        return next((n for n, job in jobs(fleet, OLD).items() if (job["phase"], job["agent"]) == ("running", agent)), None)

    fleet.freeze(agent)
    return wait_for(f"a running job on {agent}", found)


def assert_kept(before: dict[int, Any], now: dict[int, Any]) -> None:
    for number, job in before.items():
        for key in KEYS_OF_AN_ENDED_JOB if job["ending"] else KEYS_OF_ANY_JOB:
            assert now[number][key] == job[key], f"`{key}` of job {number} was {job[key]}, and is {now[number][key]}"


def log(fleet: Fleet, program: str, job: int) -> list[Any]:
    return [json.loads(line) for line in fleet.text(program, f"job logs {job}").splitlines()]


def outcome(fleet: Fleet, program: str) -> list[dict[str, Any]]:
    """Waits for the sweep, and returns the losses, the result and the hash of the weights of each trial."""
    fleet.run(program, "sweep wait grid")
    sweep, trials = fleet.run(program, "sweep show grid"), []
    for trial in sweep["trials"]:
        job = fleet.run(program, f"job show {trial['job']}")
        (weights,) = (it["blob"] for it in job["artifact"]["files"] if it["name"] == "adapter_model.safetensors")
        result = {"is_best": job["id"] == sweep["best"], "losses": job["losses"], "weights": weights}
        trials.append({"values": trial["values"], "results": trial["results"], **result})
    return trials
