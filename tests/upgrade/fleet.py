"""Coordinators and agents of either version on loopback, in a temporary folder."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

OLD = os.path.realpath(os.environ["FLEETUNE_RELEASED_PROGRAM"])
NEW = os.path.realpath(os.environ["FLEETUNE_PROGRAM"])
TIMEOUT_SECONDS = 120

T = TypeVar("T")


def wait_for(what: str, found: Callable[[], T | None], pause: float = 0.1) -> T:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (value := found()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"gave up waiting for {what}")
        time.sleep(pause)
    return value


class Fleet:
    def __init__(self, folder: Path, ports: dict[str, int]) -> None:
        self.folder = folder
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def environment(self, home: str, coordinators: Sequence[str] = ()) -> dict[str, str]:
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder / "homes" / home),
            "FLEETUNE_COORDINATOR": ",".join(self.addresses[name] for name in coordinators or self.addresses),
            "FLEETUNE_WARN_DISK_BELOW": "0B",
            "RAYON_NUM_THREADS": "1",
        }

    def attempt(self, program: str, line: str, at: Sequence[str] = ()) -> subprocess.CompletedProcess[str]:
        """Runs a user's command with the addresses of the coordinators `at`, by default of all."""
        command, env = [program, "--output", "json", *line.split()], self.environment("user", at)
        return subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)

    def text(self, program: str, line: str) -> str:
        done = self.attempt(program, line)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def run(self, program: str, line: str) -> Any:
        return json.loads(self.text(program, line))

    def spawn(self, program: str, name: str, line: str, **variables: str) -> subprocess.Popen[bytes]:
        assert name not in self.processes or self.processes[name].poll() is not None, f"{name} still runs"
        with self.log(name).open("wb") as log:
            command, env = [program, *line.split()], self.environment(name) | variables
            self.processes[name] = subprocess.Popen(command, cwd=self.folder, env=env, stdout=log, stderr=log)
        return self.processes[name]

    def log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def wait_for_line(self, name: str, text: str) -> bool:
        """Returns whether a process prints the text before it ends."""
        wait_for(f"`{text}` from {name}", lambda: self.processes[name].poll() is not None or text in self.log(name).read_text(), 0.01)
        return text in self.log(name).read_text()

    def spawn_coordinator(self, program: str, name: str, options: str = "", **variables: str) -> subprocess.Popen[bytes]:
        return self.spawn(program, name, f"coordinator --data-dir {name} --listen {self.addresses[name]} {options}", **variables)

    def comes_up(self, coordinator: str) -> bool:
        return self.wait_for_line(coordinator, "Ctrl-C stops it")

    def start_coordinators(self, program: str, *names: str, options: str = "") -> None:
        for name in names:
            self.spawn_coordinator(program, name, options)
        assert all(self.comes_up(name) for name in names), "a coordinator has ended"

    def start_agent(self, program: str, name: str) -> None:
        self.spawn(program, name, f"agent --name {name} --data-dir {name} --device cpu --vram 1GiB --max-jobs-per-gpu 1")
        assert self.wait_for_line(name, " is connected"), f"{name} has ended"

    def stop(self, *names: str) -> None:
        """Stops processes as a service manager does. A frozen trainer continues, to write its checkpoint."""
        for name in names:
            self.processes[name].terminate()
        for name in names:
            self.thaw(name)
            assert self.processes[name].wait(TIMEOUT_SECONDS) == 0, f"{name} has failed"

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()
            self.processes[name].wait()

    def children(self, name: str) -> list[int]:
        found = []
        for status in Path("/proc").glob("[0-9]*/status"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if f"\nPPid:\t{self.processes[name].pid}\n" in status.read_text(errors="replace"):
                    found.append(int(status.parent.name))
        return found

    def freeze(self, agent: str) -> None:
        """Stops the trainer of an agent after its first steps."""

        def trainer() -> int | None:
            for child in self.children(agent):
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    if Path(f"/proc/{child}/cwd/out/metrics.jsonl").read_text().count("\n") >= 2:
                        return child
            return None

        os.kill(wait_for(f"a trainer on {agent}", trainer, 0.01), signal.SIGSTOP)

    def thaw(self, agent: str) -> None:
        for child in self.children(agent):
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, signal.SIGCONT)


@contextlib.contextmanager
def new_fleet(*coordinators: str) -> Iterator[Fleet]:
    """Provides a fleet in which nothing runs yet. It prints the ends of the logs after a failure."""
    with contextlib.ExitStack() as stack:
        ports = {}
        for name in coordinators:
            # A bound socket that does not listen keeps the port while its coordinator is down.
            holder = stack.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind(("127.0.0.1", 0))
            ports[name] = holder.getsockname()[1]
        fleet = Fleet(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fleetune-upgrade-"))), ports)
        try:
            yield fleet
        except BaseException:
            for name in fleet.processes:
                print(f"\n── {name}", *fleet.log(name).read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
            raise
        finally:
            fleet.kill(*fleet.processes)
