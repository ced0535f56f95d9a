"""A fleet with many ended jobs. One is trained, and the coordinator imports its copies, as after the loss of a database."""

import json
import shutil
import sys
import time

from local_fleet import START_SECONDS, Fleet, shares

SWEEP_JOBS = 50


def store(fleet: Fleet, jobs: int) -> None:
    """Fills a new fleet with jobs of 100 steps and 10 evaluations. The first tenth is the sweep `stored`."""
    fleet.run("submit", "stored.json", "--wait")
    fleet.stop("up")
    data = fleet.home / "data"
    for lost in "coordinator/raft", "agent":
        shutil.rmtree(data / lost)
    folder = data / "coordinator/jobs"
    record = json.loads((folder / "1.result.json").read_text())
    for number in range(1, jobs + 1):
        record["id"] = number
        record["spec"] |= {"name": f"run-{number}", "sweep": "stored" if number <= jobs // 10 else f"stored-{number // SWEEP_JOBS}"}
        record["spec"]["work"]["recipe"] |= {"seed": number % 5, "learning_rate": 1e-6 * (1 + number // 5)}
        (folder / f"{number}.result.json").write_text(json.dumps(record))
        if number > 1:
            (folder / f"{number}.metrics.jsonl").hardlink_to(folder / "1.metrics.jsonl")
    fleet.start_up(shares(1)[0])
    deadline = time.monotonic() + START_SECONDS
    while fleet.attempt("job", "show", jobs).returncode:
        if time.monotonic() > deadline:
            sys.exit(f"error: the jobs were not imported: {(fleet.home / 'log').read_text()}")
        time.sleep(0.5)
    fleet.wait_for_agents(1)
