"""Desktops for default-sweep. FLEETUNE_HOST_MEMORY would be a limit, which leaves no reserve, so programs get another /proc instead."""

import os
import subprocess
import uuid
from pathlib import Path

from program import Program

SOURCE = Path(__file__).with_name("desktop.cpp")
# Assumed: the share of the installed memory that Linux reports, and what the owner's programs use of it.
REPORTED_SHARE, OWNER_BYTES = 0.97, 4 << 30


def on_desktop(program: Program, gb: int | None, name: str) -> Program:
    """Returns the program on a machine of its own with so much installed memory, or unchanged for `None`."""
    if gb is None:
        return program
    library, machine = program.home / "desktop.so", program.home / f"machine-{name}"
    if not library.exists():
        subprocess.run([os.environ.get("CXX", "c++"), "-shared", "-fPIC", SOURCE, "-ldl", "-o", library], check=True)
    total = int(REPORTED_SHARE * (gb << 30))
    files = {
        "meminfo": f"MemTotal: {total >> 10} kB\nMemAvailable: {(total - OWNER_BYTES) >> 10} kB\n",
        # Agents with the same one would share their memory.
        "sys/kernel/random/boot_id": f"{uuid.uuid5(uuid.NAMESPACE_DNS, name)}\n",
        # No limit of this machine applies.
        "self/cgroup": "",
    }
    for file, text in files.items():
        path = machine / "proc" / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return program.using(LD_PRELOAD=library, FLEETUNE_BENCH_MACHINE=machine)
