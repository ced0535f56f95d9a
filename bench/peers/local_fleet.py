"""A new fleet on this machine, with empty caches, whose agents share its cores."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import process

START_SECONDS = 60


@dataclass(frozen=True)
class Fleet:
    """A program with the home folder and the address of its fleet."""

    program: Path
    home: Path
    address: str
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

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

    def last_job(self) -> int:
        return int(json.loads(self.run("job", "show", "last"))["id"])

    def file_of(self, recipe: dict[str, Any]) -> Path:
        path = self.home / "recipe.json"
        path.write_text(json.dumps(recipe))
        return path

    def start(self, name: str, cores: list[int], *words: object) -> None:
        """Starts a process that stays on `cores`."""
        command = ["taskset", "--cpu-list", ",".join(map(str, cores)), *map(str, (self.program, *words))]
        with (self.home / "log").open("a") as log:
            self.processes[name] = subprocess.Popen(command, env=self.environment(), stdout=log, stderr=log)

    def stop(self, name: str) -> None:
        running = self.processes.pop(name)
        running.terminate()
        running.wait()

    def start_agent(self, name: str, cores: list[int], *flags: object) -> None:
        own = ("--name", name, "--device", "cpu", "--vram", "10GiB", "--data-dir", self.home / name)
        self.start(name, cores, "agent", "--join", f"http://{self.address}", *own, *flags)

    def start_up(self, cores: list[int]) -> None:
        """Starts the coordinator with the first agent."""
        self.start("up", cores, "up", "--device", "cpu", "--vram", "10GiB", "--listen", self.address, "--data-dir", self.home / "data")

    def wait_for_agents(self, count: int) -> None:
        deadline = time.monotonic() + START_SECONDS
        while (agents := self.attempt("agents")).returncode or len(json.loads(agents.stdout)) < count:
            if any(it.poll() is not None for it in self.processes.values()) or time.monotonic() > deadline:
                sys.exit(f"error: the fleet of {self.program} did not start: {(self.home / 'log').read_text()}")
            time.sleep(0.1)


def free_port(port: int = 0) -> int:
    """Returns `port` if it is free. Port 0 selects a free one."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        return int(listener.getsockname()[1])


def shares(agents: int) -> list[list[int]]:
    """Divides the cores among agents."""
    cores = sorted(os.sched_getaffinity(0))
    if agents > len(cores):
        sys.exit(f"error: {agents} agents need as many cores, and there are {len(cores)}")
    return [cores[at::agents] for at in range(agents)]


@contextmanager
def started(program: Path, port: int, cores: list[list[int]] | None = None) -> Iterator[Fleet]:
    """Runs a fleet with an agent on each list of `cores`, or one on all. Yields it once they have joined. Port 0 selects a free one."""
    address = f"127.0.0.1:{free_port(port)}"
    first, *others = cores or shares(1)
    with tempfile.TemporaryDirectory() as home:
        fleet = Fleet(program, Path(home), address)
        try:
            fleet.start_up(first)
            fleet.wait_for_agents(1)
            for number, own in enumerate(others, 2):
                fleet.start_agent(f"agent-{number}", own)
            fleet.wait_for_agents(1 + len(others))
            yield fleet
        finally:
            for name in reversed(list(fleet.processes)):
                fleet.stop(name)
