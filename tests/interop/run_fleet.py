"""Runs a coordinator with TLS and tokens under the official `openai` client.

    python3 run_fleet.py WORK

WORK is a new folder. A user trains an adapter and asks it with nothing but the variables of `fleetune env`.
Exits 1 when a check of `with_openai.py` fails.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from programs import TIMEOUT_SECONDS, free_port, run

HERE = Path(__file__).resolve().parent
PROGRAM = "fleetune-under-test"


@contextmanager
def started(env: dict[str, str], *arguments: object) -> Iterator[None]:
    with subprocess.Popen([PROGRAM, *map(str, arguments)], env=env, stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def fleetune(env: dict[str, str], *arguments: object) -> Any:
    return json.loads(run(PROGRAM, "--output", "json", *arguments, env=env))


def main(work: Path) -> None:
    work.mkdir()
    admin = {"PATH": os.environ["PATH"], "HOME": str(work.resolve()), "RUST_LOG": "warn"}
    port = free_port()
    recipe = work / "recipe.json"
    model, rows = HERE.parent / "fixtures/models/tiny-llama", HERE.parent / "fixtures/train/tiny-llama/rows.jsonl"
    recipe.write_text(json.dumps({"model_name_or_path": str(model), "dataset_name": str(rows), "max_steps": 2, "max_length": 128}))
    with started(admin, "coordinator", "--listen", f"0.0.0.0:{port}"):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while subprocess.run([PROGRAM, "token", "list"], env=admin, capture_output=True, check=False).returncode != 0:
            assert time.monotonic() < deadline, "the coordinator did not start"
            time.sleep(0.05)
        join = fleetune(admin, "token", "create", "--agent")["token"]
        token = fleetune(admin, "token", "create", "--user", "ann", "--role", "submitter")["token"]
        user = admin | {"FLEETUNE_COORDINATOR": f"https://127.0.0.1:{port}", "FLEETUNE_TOKEN": token}
        with started(admin, "agent", "--join", f"127.0.0.1:{port}", "--token", join, "--device", "cpu", "--vram", "2GiB"):
            run(PROGRAM, "submit", recipe, "--wait", env=user)
            print(run(sys.executable, HERE / "with_openai.py", "job:1", env=fleetune(user, "env")), end="")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
