"""Follows jobs with the real `wandb` in offline mode, and reads event files with TensorBoard's reader.

    python3 with_trackers.py DEMO

DEMO is the folder of the demo's model and data. The environment names a fleet with one agent.
"""

import json
import os
import signal
import struct
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

os.environ.update(WANDB_MODE="offline", WANDB_ERROR_REPORTING="false", WANDB_SILENT="true")

import fleetune
import numpy
from programs import run
from secured import wait_until
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from wandb.proto.wandb_internal_pb2 import Record

DEMO = Path(sys.argv[1])
RECIPE = {"model_name_or_path": DEMO / "model", "dataset_name": DEMO / "data.jsonl", "max_length": 64, "test_split_size": 2}
FLEET = fleetune.Fleet(progress=False)
BLOCK, HEADER = 32_768, 7


def records(folder: str, kind: str) -> list[Any]:
    """Returns the records of one kind in a run's log, which has LevelDB's frames."""
    [path] = Path(folder).glob("*.wandb")
    log, at, data, found = path.read_bytes(), HEADER, b"", []
    while at < len(log):
        _, length, frame = struct.unpack_from("<IHB", log, at)
        at += HEADER + length
        data += log[at - length : at]
        if frame in (1, 4):
            found.append(Record.FromString(data))
            data = b""
        if -at % BLOCK < HEADER:
            at += -at % BLOCK
    return [getattr(record, kind) for record in found if record.HasField(kind)]


def events(folder: str) -> EventAccumulator:
    return EventAccumulator(folder, {"scalars": 0}, purge_orphaned_data=False).Reload()


def logged_steps() -> int:
    found = [events(str(folder)) for folder in Path("board").glob("*")]
    return sum(len(it.Scalars("train/loss")) for it in found if it.Tags()["scalars"])


def trainer() -> int:
    """Returns the process id of the child of the agent, which the parent of this script has started."""

    def children(pid: object) -> list[str]:
        return [child for task in Path(f"/proc/{pid}/task").glob("*/children") for child in task.read_text().split()]

    [agent] = [pid for pid in children(os.getppid()) if b"\0agent\0" in Path(f"/proc/{pid}/cmdline").read_bytes()]
    [child] = children(agent)
    return int(child)


def check_a_job_that_repeats_steps() -> None:
    job = FLEET.submit(RECIPE | {"max_steps": 10**6, "eval_steps": 5}, name="live", tags=["a", "b"], note="first")
    with ThreadPoolExecutor() as pool:
        board, live = pool.submit(job.report_to, "tensorboard", "board"), pool.submit(job.report_to, "wandb")
        try:
            wait_until("both have steps", lambda: live.done() or (logged_steps() and list(Path("runs").glob("wandb/*/*.wandb"))))
            os.kill(trainer(), signal.SIGKILL)
            reached = len(job.metrics())
            job.tag("c", remove="a")
            job.note("--zwölf")
            wait_until("the next attempt is further", lambda: logged_steps() > reached + 10)
            assert job.stop(keep="latest")["attempt"] == 2
        finally:
            job.cancel()
    steps = job.metrics()
    losses = [(step["step"], step["loss"]) for step in steps]
    for folder in live.result()["path"], FLEET.run("job", "metrics", job.id, "--format=wandb")["path"]:
        rows = [{it.key or it.nested_key[0]: json.loads(it.value_json) for it in row.item} for row in records(folder, "history")]
        assert [(row["train/global_step"], row["train/loss"]) for row in rows] == losses
        assert rows[4]["eval/loss"] == steps[4]["eval_loss"]
        about = records(folder, "run")[-1]
        assert (about.display_name, about.project, about.tags, about.notes) == ("live", "fleetune", ["b", "c"], "--zwölf"), about
        assert "max_steps" in [it.key for it in records(folder, "run")[0].config.update]
        assert [it.exit_code for it in records(folder, "exit")] == [0]
    for read in events(board.result()["path"]), events(job.report_to("tensorboard", "board")["path"]):
        assert [(it.step, it.value) for it in read.Scalars("train/loss")] == [(step, numpy.float32(loss)) for step, loss in losses]
        texts = {tag: read.Tensors(tag)[-1].tensor_proto.string_val[0].decode() for tag in read.PluginTagToContent("text")}
        assert texts == {"tags": "b, c", "note": "--zwölf"}


def check_later_trials() -> None:
    FLEET.submit_sweep(RECIPE | {"max_steps": 2, "sweep": {"max_concurrent": 1, "parameters": {"r": [2, 4, 8]}}})
    folders = run(fleetune.find_program(), "job", "metrics", "--sweep=last", "--follow").splitlines()
    assert [len(events(folder).Scalars("train/loss")) for folder in folders] == [2, 2, 2]


def check_a_python_without_wandb() -> None:
    bare = Path("bare").absolute()
    bare.write_text(f'#!/bin/sh\nexec "{sys.executable}" -S "$@"\n')
    bare.chmod(0o755)
    Path("wandb").mkdir()
    try:
        outcome = FLEET.run("job", "metrics", 1, "--format=wandb", "--follow", "--python", bare)
    except fleetune.Error as error:
        outcome = str(error)
    assert "No module named 'wandb'" in outcome and "--python" in outcome, outcome


if __name__ == "__main__":
    check_a_job_that_repeats_steps()
    check_later_trials()
    check_a_python_without_wandb()
