"""Measurements of commands, requests and waiting processes, with the work that they cause in a local fleet."""

import json
import os
import re
import resource
import shlex
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "peers"))
import process
from local_fleet import Fleet

IDLE_SECONDS = 20
FIRST_STEP_SECONDS_MAX = 300


@dataclass
class Cost:
    cpu_seconds: float
    seconds: float
    peak_mib: float
    # The message of a failure.
    failure: str = ""


def family(pid: int) -> list[int]:
    """Returns a process and its descendants."""
    children = subprocess.run(["pgrep", "--parent", str(pid)], capture_output=True, check=False).stdout.split()
    return [pid, *(it for child in children for it in family(int(child)))]


def files_of(pid: int, name: str) -> Iterator[str]:
    """Yields a file of /proc for a process and for its descendants. One that ends meanwhile counts for its parent."""
    for it in family(pid):
        with suppress(FileNotFoundError, ProcessLookupError):
            yield Path(f"/proc/{it}/{name}").read_text()


def cpu_seconds(pid: int) -> float:
    ticks = (it for stat in files_of(pid, "stat") for it in stat.rpartition(")")[2].split()[11:15])
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def peak_mib(pid: int) -> float:
    return sum(int(kib) for status in files_of(pid, "status") for kib in re.findall(r"VmHWM:\s*(\d+)", status)) / 1024


@dataclass
class Meter:
    fleet: Fleet
    # The processes whose CPU time counts beside that of a command.
    servers: list[int] = field(default_factory=list)
    # The standard output of the last command.
    output: str = ""

    def words(self, line: str) -> list[str]:
        """Splits the arguments of `fleetune`, or a whole command that begins with `python`."""
        words = shlex.split(line)
        return [sys.executable, *words[1:]] if words[0] == "python" else [str(self.fleet.program), *words]

    def environment(self) -> dict[str, str]:
        root = Path(__file__).resolve().parents[2]
        return self.fleet.environment() | {"PYTHONPATH": str(root / "packaging/python"), "PATH": f"{self.fleet.program.parent}:{os.environ['PATH']}"}

    def with_servers(self, work: Callable[[], Cost]) -> Cost:
        before = sum(map(cpu_seconds, self.servers))
        cost = work()
        cost.cpu_seconds += max(0, sum(map(cpu_seconds, self.servers)) - before)
        return cost

    def command(self, line: str, typed: str = "") -> Cost:
        """Runs a command, which reads `typed`. GNU time measures the peak: a child of this process would inherit its own."""

        def work() -> Cost:
            with tempfile.NamedTemporaryFile("r") as peak:
                command = ["time", "--quiet", "--format=%M", f"--output={peak.name}", *self.words(line)]
                before, begun = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
                done = subprocess.run(command, input=typed, env=self.environment(), cwd=self.fleet.home, capture_output=True, text=True, check=False)
                seconds, after = time.monotonic() - begun, resource.getrusage(resource.RUSAGE_CHILDREN)
                used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
                self.output = done.stdout
                failure = (process.reason(done.stdout, done.stderr) or f"exit status {done.returncode}") if done.returncode else ""
                return Cost(used, seconds, int(peak.read()) / 1024, failure)

        return self.with_servers(work)

    def await_step(self, job: int) -> str:
        """Waits until a job has reported a step. Returns the message of a failure."""
        metrics, deadline = self.fleet.home / f"data/coordinator/jobs/{job}.metrics.jsonl", time.monotonic() + FIRST_STEP_SECONDS_MAX
        while not (metrics.exists() and metrics.stat().st_size):
            if time.monotonic() > deadline:
                return "no step has ended"
            time.sleep(0.01)
        return ""

    def first_step(self, line: str, agent: str) -> Cost:
        """Submits a training, measures the fleet from the assignment to the end of the first step, and cancels the job."""
        self.fleet.run("agent", "pause", agent)
        self.fleet.run(*shlex.split(line))
        job = self.fleet.last_job()

        def work() -> Cost:
            self.fleet.run("agent", "resume", agent)
            failure = self.await_step(job)
            return Cost(0, time.time(), peak_mib(self.servers[0]), failure)

        cost = self.with_servers(work)
        self.fleet.run("job", "cancel", job)
        self.fleet.attempt("job", "wait", job)
        cost.seconds -= json.loads(self.fleet.run("job", "show", job))["attempts"][0]["started_ms"] / 1000
        return cost

    def request(self, url: str, key: str, body: bytes | None, server: int) -> Cost:
        """Sends a request, and reads its answer. The peak is that of the `server` since its start."""

        def work() -> Cost:
            headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
            begun, failure = time.monotonic(), ""
            try:
                with urllib.request.urlopen(urllib.request.Request(url, body, headers)) as answer:
                    answer.read()
            except urllib.error.HTTPError as error:
                failure = error.read().decode()[:300]
            return Cost(0, time.monotonic() - begun, peak_mib(server), failure)

        return self.with_servers(work)

    @contextmanager
    def running(self, line: str) -> Iterator[int]:
        """Yields the process of a command that runs at a terminal until it is ended."""
        command = ["script", "--quiet", "--command", f"stty rows 40 cols 120; exec {shlex.join(self.words(line))}", os.devnull]
        environment, quiet = self.environment() | {"TERM": "xterm"}, subprocess.DEVNULL
        with subprocess.Popen(command, env=environment, cwd=self.fleet.home, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet) as child:
            try:
                yield child.pid
            finally:
                child.terminate()


def idle(processes: dict[str, int]) -> dict[str, Cost]:
    """Measures processes that have nothing to do, all at once."""
    before = {name: cpu_seconds(pid) for name, pid in processes.items()}
    time.sleep(IDLE_SECONDS)
    return {
        name: Cost(cpu_seconds(pid) - before[name], IDLE_SECONDS, peak_mib(pid), "" if peak_mib(pid) else "it has ended")
        for name, pid in processes.items()
    }
