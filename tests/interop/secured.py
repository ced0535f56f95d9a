"""Starts a fleet with TLS and tokens: a coordinator, and an agent that computes on the CPU."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from programs import TIMEOUT_SECONDS, free_port, run

PROGRAM = "fleetune-under-test"


@contextmanager
def started(env: dict[str, str], *command: object) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([str(word) for word in command], env=env, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


def fleetune(env: dict[str, str], *arguments: object) -> Any:
    return json.loads(run(PROGRAM, "--output", "json", *arguments, env=env))


def wait_until(what: str, holds: Callable[[], object]) -> None:
    """Asks at growing intervals, because `holds` often starts a process."""
    begun = time.monotonic()
    while not holds():
        waited = time.monotonic() - begun
        assert waited < TIMEOUT_SECONDS, f"gave up waiting until {what}"
        time.sleep(min(0.05 + waited / 8, 0.5))


@contextmanager
def secured_fleet(home: Path, with_agent: bool = True) -> Iterator[dict[str, str]]:
    """Runs the fleet with its data in `home`, and yields the environment of the submitter `ann`."""
    admin = {"PATH": os.environ["PATH"], "HOME": str(home.resolve()), "RUST_LOG": "warn", "RAYON_NUM_THREADS": "1"}
    port = free_port()
    with started(admin, PROGRAM, "coordinator", "--listen", f"0.0.0.0:{port}"):
        # Until the coordinator has written its login, a command without an address would go to the default port.
        ask = [PROGRAM, "--coordinator", f"https://127.0.0.1:{port}", "token", "list"]
        wait_until("the coordinator answers", lambda: subprocess.run(ask, env=admin, capture_output=True, check=False).returncode == 0)
        token = fleetune(admin, "token", "create", "--user", "ann", "--role", "submitter")["token"]
        user = admin | {"FLEETUNE_COORDINATOR": f"https://127.0.0.1:{port}", "FLEETUNE_TOKEN": token}
        if not with_agent:
            yield user
            return
        with cpu_agent(user):
            yield user


def admin_of(user: dict[str, str]) -> dict[str, str]:
    """Returns the environment of the admin, whose login is in the coordinator's folder."""
    return {name: value for name, value in user.items() if name not in ("FLEETUNE_COORDINATOR", "FLEETUNE_TOKEN")}


@contextmanager
def cpu_agent(user: dict[str, str], *options: object, vram: str = "2GiB") -> Iterator[subprocess.Popen[bytes]]:
    admin, address = admin_of(user), user["FLEETUNE_COORDINATOR"].removeprefix("https://")
    token = fleetune(admin, "token", "create", "--agent")["token"]
    with started(admin, PROGRAM, "agent", "--join", address, "--token", token, "--device", "cpu", "--vram", vram, *options) as process:
        wait_until("the agent has joined", lambda: fleetune(admin, "agents"))
        yield process
