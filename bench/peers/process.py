"""One run of a program, with what only an outsider sees."""

import contextlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Finished:
    """A program that has ended."""

    output: str
    # What it said if it failed, else empty.
    failure: str
    seconds: float
    rss_bytes_peak: int
    # Cores that other processes kept busy meanwhile.
    cores_of_others: float


def busy_seconds() -> float:
    """Returns the busy time of all cores since the machine began."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split("\n")[0].split()[1:9]]
    return (sum(ticks) - ticks[3] - ticks[4]) / os.sysconf("SC_CLK_TCK")


def reason(output: str, errors: str) -> str:
    """Returns what a program that failed said: fleetune as JSON, a peer in its last line."""
    # TRL prints its metrics as Python's dictionaries.
    with contextlib.suppress(ValueError, KeyError):
        return str(json.loads(output)["error"]["message"])
    return "".join(errors.strip().splitlines()[-1:])[:300]


def run(words: Sequence[object]) -> Finished:
    """Runs a program to its end."""
    environment = {
        **os.environ,
        "BENCH_BEGUN": repr(time.time()),
        # Every run of torch.compile is a first one.
        "TORCHINDUCTOR_FORCE_DISABLE_CACHES": "1",
    }
    command = [str(word) for word in words]
    begun, busy = time.time(), busy_seconds()
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as errors:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=errors, env=environment)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        seconds, busy = time.time() - begun, busy_seconds() - busy
        out.seek(0)
        errors.seek(0)
        output, said = out.read(), errors.read()
    failure = (reason(output, said) or f"exit status {process.returncode}") if process.returncode else ""
    # A child of a child counts only once it was waited for, so this may be a little below 0.
    others = busy - usage.ru_utime - usage.ru_stime
    return Finished(output, failure, seconds, usage.ru_maxrss * 1024, others / seconds)
