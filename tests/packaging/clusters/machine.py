"""A machine for one test, inside the namespaces that `run` creates: its files, its daemons and waiting."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

WORK = Path("/run/test")
LOGS = WORK / "logs"
# Slurm and Kubernetes need an address beside 127.0.0.1. This one exists only in the test's network.
ADDRESS = "192.0.2.1"
HOST = "node1"
# Only catches a hang.
TIMEOUT_SECONDS = 240


@dataclass
class Account:
    """Runs programs as a user, in a new home folder and with no variable of the caller."""

    name: str
    uid: int
    variables: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.home = WORK / self.name
        self.home.mkdir()
        os.chown(self.home, self.uid, self.uid)

    def _options(self) -> dict[str, Any]:
        path = f"{WORK}/bin:{sys.argv[2]}:/usr/sbin:/usr/bin:/sbin:/bin"
        env = {"PATH": path, "HOME": str(self.home), "TMPDIR": str(self.home), "RAYON_NUM_THREADS": "1"}
        return {"env": env | self.variables, "cwd": self.home, "user": self.uid, "group": self.uid, "extra_groups": []}

    def attempt(self, *command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False, **self._options()
        )

    def run(self, *command: str | Path, stdin: str = "") -> str:
        """Returns the output of a command that must succeed."""
        result = self.attempt(*command, stdin=stdin)
        assert result.returncode == 0, f"{command} ended with {result.returncode}: {result.stdout}{result.stderr}"
        return result.stdout.strip()

    def fleetune(self, *arguments: str | Path) -> Any:
        """Returns the JSON that a command prints."""
        return json.loads(self.run("fleetune", "--output", "json", *arguments))

    def start(self, log: str, *command: str | Path) -> subprocess.Popen[bytes]:
        """Starts a command that writes to a file in `LOGS`."""
        with (LOGS / log).open("ab") as file:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **self._options())


def wait_for(what: str, probe: Callable[[], T | None]) -> T:
    """Returns the first true value of `probe`."""
    start = time.monotonic()
    while not (value := probe()):
        waited = time.monotonic() - start
        assert waited < TIMEOUT_SECONDS, f"waited in vain for {what}"
        time.sleep(min(0.2 + waited / 10, 2))
    print(f"ok: {what}")
    return value


def replace_file(path: str, text: str) -> None:
    """Replaces a file of the system for this test alone."""
    copy = WORK / Path(path).name
    copy.write_text(text)
    subprocess.run(["mount", "--bind", copy, path], check=True)


@contextlib.contextmanager
def machine(*names: str) -> Iterator[Account]:
    """Sets up a machine that also has the host names `names`, and yields root. Prints all logs after a failure."""
    assert os.getppid() == 1 and len(sys.argv) == 3, "start this test with tests/packaging/clusters/run"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    os.umask(0o022)
    # These hide the sockets, control groups and shared memory of the real machine.
    for folder, mode in (("/run", 755), ("/sys/fs/cgroup", 755), ("/dev/shm", 1777)):
        subprocess.run(["mount", "--no-mtab", "--types", "tmpfs", "--options", f"mode={mode}", "none", folder], check=True)
    program = WORK / "bin/fleetune"
    program.parent.mkdir(parents=True)
    program.touch()
    LOGS.mkdir()
    LOGS.chmod(0o1777)
    root = Account("root", 0)
    # Other users may not be able to enter the program's own folder.
    root.run("mount", "--bind", sys.argv[1], program)
    root.run("ip", "link", "set", "lo", "up")
    root.run("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")
    root.run("hostname", HOST)
    replace_file("/etc/hosts", f"127.0.0.1 localhost {HOST}\n{ADDRESS} {' '.join(names)}\n")
    try:
        yield root
    except BaseException:
        for log in sorted(LOGS.iterdir()):
            print(f"\n── end of {log.name}", *log.read_text(errors="replace").splitlines()[-25:], sep="\n")
        raise
