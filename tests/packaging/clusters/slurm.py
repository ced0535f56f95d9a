"""`fleetune autoscale slurm` and the batch script under a real Slurm, run by an ordinary user."""

import contextlib
import json
import os
import shutil
import signal
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from machine import LOGS, WORK, Account, machine, wait_for
from slurm_node import start_slurm

COORDINATOR = "gpu-box:7070"
AGENTS_MAX = 3
TRIALS = {"rates": AGENTS_MAX + 1, "late": 2}
IDLE = ("--exit-after-idle", "5s")
AUTOSCALE = ("fleetune", "autoscale", "slurm", "--max", str(AGENTS_MAX), "--vram", "2GiB", "--device", "cpu")
# Without a maximum of jobs, one declared GPU would take all trials at once.
AGENT = ("--device", "cpu", "--vram", "2GiB", "--max-jobs-per-gpu", "1", *IDLE)
# Rounds of an autoscaler whose allocations all fail, enough to reach its longest pause.
FAILING_ROUNDS = 7


@dataclass
class Lab:
    """The fleet's admin, and Ann, who lends Slurm's GPUs and may only view the fleet."""

    root: Account
    ann: Account

    def allocations(self, partition: str = "large", *options: str) -> list[str]:
        return self.ann.run("squeue", "--noheader", "--format=%i", f"--partition={partition}", *options).split()

    def offers(self) -> list[dict[str, Any]]:
        """Returns the offers of the connected agents. Each call also checks the maximum."""
        allocations = self.allocations("large", "--states=pending,running")
        assert len(allocations) <= AGENTS_MAX, f"too many allocations: {allocations}"
        return [agent["offer"] for agent in self.root.fleetune("agents") if agent["connected"]]

    def set_join_token(self, token: str) -> None:
        self.ann.run("install", "--mode=600", "/dev/null", ".fleetune-join-token")
        (self.ann.home / ".fleetune-join-token").write_text(token + "\n")

    def submit_sweep(self, name: str, trials: int) -> None:
        """Submits trials that fit 2 GiB, but not 20 MiB."""
        demo = Path("cli/assets/demo").resolve()
        recipe = {
            "name": name,
            "model_name_or_path": str(demo / "model"),
            "dataset_name": str(demo / "data.jsonl"),
            "r": 64,
            "gradient_checkpointing": False,
            "per_device_train_batch_size": 4,
            "max_length": 64,
            "max_steps": 4,
            "sweep": {"strategy": "random", "max_trials": trials, "parameters": {"learning_rate": {"min": 1e-4, "max": 1e-3}}},
        }
        (self.root.home / "sweep.json").write_text(json.dumps(recipe))
        self.root.run("fleetune", "sweep", "sweep.json")


@contextlib.contextmanager
def frozen_trainers() -> Iterator[set[int]]:
    """Stops each trainer after its first step, so that short trials last as long as the test needs. Yields their ids."""
    frozen: set[int] = set()
    over = threading.Event()

    def watch() -> None:
        while not over.wait(0.02):
            for pid in {int(name) for name in os.listdir("/proc") if name.isdigit()} - frozen:
                # Most processes have no such file, and any may end meanwhile.
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    if os.path.getsize(f"/proc/{pid}/cwd/out/metrics.jsonl"):
                        os.kill(pid, signal.SIGSTOP)
                        frozen.add(pid)

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield frozen
    finally:
        over.set()
        watcher.join()
        for pid in frozen:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


def start_fleet(lab: Lab) -> None:
    lab.root.start("coordinator", "fleetune", "coordinator", "--listen", "0.0.0.0:7070")
    wait_for("the coordinator", lambda: lab.root.attempt("fleetune", "agents").returncode == 0)
    viewer = lab.root.fleetune("token", "create", "--user", "ann", "--role", "viewer")["token"]
    lab.ann.run("fleetune", "login", COORDINATOR, "--token", viewer)
    lab.ann.variables |= {"FLEETUNE_JOIN": COORDINATOR, "SBATCH_OUTPUT": f"{LOGS}/allocation-%j"}
    shutil.copy("packaging/slurm-agent.sbatch", lab.ann.home)


def lend_small_gpus(lab: Lab) -> None:
    """Gives every name a GPU that no trial fits, until its agent leaves for lack of work."""
    options = ("--partition=small", "--job-name=by-hand", f"--array=1-{AGENTS_MAX}", "--mem=4G")
    lab.ann.run("sbatch", *options, "slurm-agent.sbatch", "--device", "cpu", "--vram", "20MiB", *IDLE)
    small: list[dict[str, Any]] = []

    def have_ended() -> bool:
        offers = [agent["offer"] for agent in lab.root.fleetune("agents")]
        small.extend(offer for offer in offers if offer["gpu"]["vram_bytes_total"] == 20 << 20)
        return not lab.offers() and not lab.allocations("small")

    wait_for("the end of the small allocations", have_ended)
    states = lab.ann.run("squeue", "--noheader", "--format=%T", "--partition=small", "--states=all", "--array").split()
    assert states == ["COMPLETED"] * AGENTS_MAX, states
    memory = {offer["host_memory_bytes"] for offer in small}
    assert memory and all(0 < it <= 4 << 30 for it in memory), f"with --mem=4G, agents offer {memory} bytes"


def sweep_grows_and_shrinks(lab: Lab) -> None:
    lab.set_join_token(lab.root.fleetune("token", "create", "--agent", "--uses", "100", "--valid", "1h")["token"])
    autoscaler = lab.ann.start("autoscale", *AUTOSCALE, "--sbatch=--mem-per-cpu=1G", "--every", "1s", "--", *AGENT)
    assert not lab.offers() and not lab.allocations()
    with frozen_trainers() as frozen:
        lab.submit_sweep("rates", TRIALS["rates"])

        def all_train() -> bool:
            assert autoscaler.poll() is None, "autoscale has ended"
            return len(lab.offers()) == AGENTS_MAX and len(frozen) >= AGENTS_MAX

        wait_for(f"{AGENTS_MAX} agents that train", all_train)
        # A partition that is down takes jobs and starts none. Slurm wakes the trainers before it signals them.
        requeued = lab.allocations()
        lab.root.run("scontrol", "update", "PartitionName=large", "State=DOWN")
        lab.ann.run("scontrol", "requeue", ",".join(requeued))
        wait_for("the requeue", lambda: not lab.offers() and len(lab.allocations("large", "--states=pending")) == AGENTS_MAX)

    lend_small_gpus(lab)
    # The first sweep waited with queued trials. This one draws its own while every name's last GPU is too small.
    lab.submit_sweep("late", TRIALS["late"])

    # Slurm would delay a requeued job by two minutes.
    lab.root.run("scontrol", "update", f"JobId={','.join(requeued)}", "StartTime=now")
    lab.root.run("scontrol", "update", "PartitionName=large", "State=UP")
    wait_for("the end of all allocations", lambda: not lab.offers() and not lab.allocations())
    for name, count in TRIALS.items():
        trials = lab.root.fleetune("sweep", "show", name)["trials"]
        outcomes = [trial.get("excluded") or bool(trial["results"]) for trial in trials]
        assert outcomes == [True] * count, f"the sweep {name} lacks results: {outcomes}"
        lab.root.run("fleetune", "sweep", "wait", name)
    for allocation in requeued:
        log = (LOGS / f"allocation-{allocation}").read_text()
        assert log.count("is connected") >= 2, f"the requeue lost the log of allocation {allocation}"
    assert autoscaler.poll() is None, "autoscale has ended"
    autoscaler.terminate()
    wait_for("the end of autoscale", lambda: autoscaler.poll() is not None)
    assert not lab.allocations()


def broken_token_pauses_autoscale(lab: Lab) -> None:
    """Runs single rounds, as cron does. The clock jumps between them, past the pause after each failure."""
    token = lab.root.fleetune("token", "create", "--agent")["token"]
    lab.set_join_token(token[:-32] + "0" * 32)
    shutil.rmtree(lab.ann.home / ".fleetune-slurm")
    shutil.rmtree(lab.ann.home / ".local/share/fleetune/autoscale-auto")
    lab.submit_sweep("unserved", 10)
    before = set(lab.allocations("large", "--states=all"))
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    # Allocations inherit the environment of sbatch, but must keep the real clock.
    sbatch = WORK / "bin/sbatch"
    sbatch.write_text(f'#!/bin/sh\nunset LD_PRELOAD\nexec {lab.ann.run("which", "sbatch")} "$@"\n')
    sbatch.chmod(0o755)

    def run_round(hours: int) -> str:
        clock = (f"LD_PRELOAD={library}", f"FAKETIME=+{hours}h", "FAKETIME_DONT_FAKE_MONOTONIC=1")
        output = lab.ann.run("env", *clock, *AUTOSCALE, "--once", "--", *AGENT)
        wait_for(f"the end of the round after {hours} hours", lambda: not lab.allocations())
        return output

    # Four hours also end the exclusion of the only node.
    for hours in range(0, 4 * FAILING_ROUNDS, 4):
        assert "submitted" in (output := run_round(hours)), output
        assert "pausing until" in (output := run_round(hours)) and "keeping off" in output, output
    submitted = set(lab.allocations("large", "--states=all")) - before
    assert len(submitted) == AGENTS_MAX + FAILING_ROUNDS - 1, submitted
    for allocation in submitted:
        assert "token" in (LOGS / f"allocation-{allocation}").read_text(), f"allocation {allocation} does not name the cause"


def refused_submission_fails_a_single_round(lab: Lab) -> None:
    for mode in ("--dry-run", "--once"):
        result = lab.ann.attempt(*AUTOSCALE, mode, "--reset", "--sbatch=--partition=nowhere", "--", *AGENT)
        assert result.returncode == 1 and "`sbatch` failed" in result.stderr, result


def main() -> None:
    with machine("gpu-box") as root:
        lab = Lab(root, start_slurm(root))
        start_fleet(lab)
        sweep_grows_and_shrinks(lab)
        broken_token_pauses_autoscale(lab)
        refused_submission_fails_a_single_round(lab)


if __name__ == "__main__":
    main()
