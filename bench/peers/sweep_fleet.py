"""Fleetune's side of compare-sweeps: a new fleet of one coordinator and one agent, with empty caches."""

import json
import os
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import process
import sweep_phases
from sweep_work import Json

NAME = "search"
START_SECONDS = 60


@dataclass(frozen=True)
class Fleet:
    """A program with the home folder and the address of its fleet."""

    program: Path
    home: Path
    address: str

    def environment(self) -> dict[str, str]:
        return {"HOME": str(self.home), "PATH": os.environ["PATH"], "USER": "bench", "FLEETUNE_COORDINATOR": f"http://{self.address}"}

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        command = [str(word) for word in (self.program, *words, "--json")]
        return subprocess.run(command, env=self.environment(), cwd=self.home, capture_output=True, text=True, check=False)

    def run(self, *words: object) -> str:
        """Returns the JSON that a command prints, or exits if it fails."""
        done = self.attempt(*words)
        if done.returncode:
            sys.exit(f"error: {' '.join(done.args)}: {process.reason(done.stdout, done.stderr)}")
        return done.stdout

    def file_of(self, recipe: Json) -> Path:
        path = self.home / "recipe.json"
        path.write_text(json.dumps(recipe))
        return path


@contextmanager
def started(program: Path, port: int) -> Iterator[Fleet]:
    """Runs a fleet, and yields it once its agent has joined. Port 0 selects a free one."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    with tempfile.TemporaryDirectory() as home:
        fleet, log = Fleet(program, Path(home), address), Path(home, "log")
        command = [str(program), "up", "--device", "cpu", "--vram", "10GiB", "--listen", address, "--data-dir", f"{home}/data"]
        with log.open("w") as out, subprocess.Popen(command, env=fleet.environment(), stdout=out, stderr=out) as up:
            try:
                deadline = time.monotonic() + START_SECONDS
                while (agents := fleet.attempt("agents")).returncode or not json.loads(agents.stdout):
                    if up.poll() is not None or time.monotonic() > deadline:
                        sys.exit(f"error: the fleet of {program} did not start: {log.read_text()}")
                    time.sleep(0.1)
                yield fleet
            finally:
                up.terminate()


def seconds_of_others() -> float:
    """Returns the machine's CPU time, less that of this process and of its children that have ended."""
    own = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return process.busy_seconds() - sum(it.ru_utime + it.ru_stime for it in own)


def search(program: Path, port: int, recipe: Json, out: Path) -> Json:
    """Times a sweep from its submission until the best adapter is in OUT/adapter. OUT/sweep.json gets its jobs and logs."""
    # Each trial has all cores, as the peer's have.
    recipe = {**recipe, "name": NAME, "sweep": {**recipe["sweep"], "max_concurrent": 1}}
    others, launched = seconds_of_others(), time.time()
    with started(program, port) as fleet:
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
        phases = sweep_phases.divide(sweep["jobs"], records, steps, begun, ended)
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
