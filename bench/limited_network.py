"""Machines of a benchmark: network namespaces on one bridge, whose links `tc` limits in both directions."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

COORDINATOR = "10.78.0.1:7070"
IN_NAMESPACES = "FLEETUNE_BENCH_IN_NAMESPACES"


def shell(commands: str) -> None:
    subprocess.run(["sh", "-ec", commands], check=True)


def connect(machine: str, number: int, mbit: float, cleanup: ExitStack) -> None:
    """Creates the namespace of a machine with the address 10.78.0.NUMBER."""
    limit = f"root tbf rate {mbit}mbit burst 256k latency 20ms"
    shell(f"""
        ip netns add {machine}
        ip link add name to-{machine} up master fleet type veth peer name eth0 netns {machine}
        ip -n {machine} address add 10.78.0.{number}/24 dev eth0
        ip -n {machine} link set eth0 up
        ip -n {machine} link set lo up
        tc qdisc add dev to-{machine} {limit}
        tc -n {machine} qdisc add dev eth0 {limit}
    """)
    cleanup.callback(shell, f"ip link delete to-{machine}; ip netns delete {machine}")


class Machines:
    """Runs one binary on the machines, each of which has a home folder."""

    def __init__(self, binary: Path, folder: Path, cleanup: ExitStack) -> None:
        self.binary, self.folder, self.cleanup = binary, folder, cleanup

    def command(self, machine: str, *words: str) -> list[str]:
        variables = [f"HOME={self.folder / machine}", "CANDLE_NUM_THREADS=1"]
        return ["ip", "netns", "exec", machine, "env", "-i", *variables, str(self.binary), *words]

    def start(self, machine: str, *words: str, core: int | None = None) -> subprocess.Popen[bytes]:
        log = self.cleanup.enter_context((self.folder / f"{machine}.log").open("w"))
        command = self.command(machine, *words, "--data-dir", str(self.folder / machine / "data"))
        command = command if core is None else ["taskset", "--cpu-list", str(core), *command]
        process = self.cleanup.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        self.cleanup.callback(process.kill)
        return process

    def ask(self, *words: str) -> Any:
        """Runs a command on the coordinator's machine, whose traffic no link limits."""
        command = self.command("head", "--output", "json", *words)
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            sys.exit(f"error: {' '.join(words)}: {done.stdout}{done.stderr}")
        return json.loads(done.stdout)


def polls(what: str, seconds_max: float, period: float = 0.1) -> Iterator[float]:
    """Yields the seconds since the first poll."""
    begun = time.monotonic()
    while (seconds := time.monotonic() - begun) < seconds_max:
        yield seconds
        time.sleep(period)
    sys.exit(f"error: waited {seconds_max:.0f} s for {what}")


def enter_namespaces() -> None:
    """Starts this program again in namespaces of its own, and creates the bridge there."""
    if IN_NAMESPACES not in os.environ:
        unshare = ["unshare", "--net", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
        os.execvpe(unshare[0], [*unshare, sys.executable, *sys.argv], os.environ | {IN_NAMESPACES: "1"})
    shell("mount -t tmpfs tmpfs /run; ip link add name fleet up type bridge")


def start_coordinator(machines: Machines, mbit: float, agents: int) -> str:
    """Starts the coordinator with TLS on the machine `head`, and returns a token for so many agents."""
    connect("head", 1, mbit, machines.cleanup)
    machines.start("head", "coordinator", "--listen", "0.0.0.0:7070")
    for _ in polls("the coordinator", 60):
        if subprocess.run(machines.command("head", "agents"), capture_output=True, check=False).returncode == 0:
            break
    return str(machines.ask("token", "create", "--agent", "--uses", str(agents))["token"])
