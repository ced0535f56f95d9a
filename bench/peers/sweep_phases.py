"""Divides the time of a sweep whose attempts run one after another, by the coordinator's records."""

import re
import statistics
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from sweep_work import Json, read_lines

PHASES = ("steps", "evaluation", "references", "trial pass", "starts", "checkpoints", "between attempts", "upload and download")
# A log line with these words ends that phase. Other lines belong to the start.
ENDINGS = {"dry run of": "trial pass", "reference log-probabilities": "references", "common prompts saved": "checkpoints"}
POLL_SECONDS = 0.1


@contextmanager
def step_times(records: Path) -> Iterator[set[float]]:
    """Collects the Unix times at which the coordinator writes metrics, since a step has no time stamp."""
    times: set[float] = set()
    done = threading.Event()

    def watch() -> None:
        while not done.is_set():
            time.sleep(POLL_SECONDS)
            times.update(it.st_mtime for it in map(Path.stat, records.glob("*.metrics.jsonl")) if it.st_size)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield times
    finally:
        done.set()
        thread.join()


def step_seconds(summary: Json, metrics: list[Json]) -> float:
    """Returns the time of a trial's steps.

    The summary has that of the last attempt. The remaining tokens count at the speed of the earlier steps.
    """
    pause = max((it["step"] for it in metrics if "eval_loss" in it and it["step"] < summary["steps"]), default=0)
    speeds = [it["tokens_per_second"] for it in metrics[:pause]]
    tokens = summary["tokens"] - summary["seconds"] * summary["tokens_per_second"]
    return float(summary["seconds"] + (tokens / statistics.harmonic_mean(speeds) if speeds else 0))


def divide(jobs: list[Json], records: Path, steps: set[float], begun: float, ended: float) -> dict[str, float]:
    """Returns the seconds of each phase, which add up to `ended - begun`. An interval counts for the event that ends it."""
    attempts = [attempt for job in jobs for attempt in job["attempts"]]
    first, *later = sorted(attempt["started_ms"] / 1000 for attempt in attempts)
    events = [(first, "upload and download"), (ended, "upload and download")]
    events += [(at, "between attempts") for at in later]
    events += [(attempt["ended_ms"] / 1000, "checkpoints") for attempt in attempts]
    # Weights may still load after the last log line of a first attempt.
    events += [(datetime.fromisoformat(job["started"]).timestamp(), "starts") for job in jobs if job["started"]]
    # A step is reported after its evaluation; its own time is taken out below.
    events += [(at, "evaluation") for at in steps]
    for line in (line for job in jobs for line in job["log"] if line.get("at")):
        phase = next((phase for words, phase in ENDINGS.items() if words in line["text"]), "starts")
        at = datetime.fromisoformat(line["at"]).timestamp()
        events.append((at, phase))
        if phase == "references" and (took := re.search(r"took ([\d.]+) s", line["text"])):
            events.append((at - float(took[1]), "starts"))
    seconds = dict.fromkeys(PHASES, 0.0)
    for at, phase in sorted(events, key=lambda event: (event[0], event[1] == "starts")):
        seconds[phase] += at - begun
        begun = at
    # A trial that diverged at once has no summary.
    seconds["steps"] = sum(step_seconds(job["summary"], read_lines(records / f"{job['id']}.metrics.jsonl")) for job in jobs if job["summary"])
    seconds["evaluation"] -= seconds["steps"]
    return seconds
