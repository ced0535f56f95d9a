"""Runs NumPy, SymPy, math-verify, PyTorch and typical reward files in an agent's sandbox. The argument is a new folder."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

from reward_styles import check_styles, write_recipe
from secured import wait_until

FUNCTIONS = r"""
import numpy, sympy, torch
from math_verify import parse, verify
def libraries(completions):
    assert verify(parse("$\\frac{1}{\\sqrt{2}}$"), parse("$\\frac{\\sqrt{2}}{2}$"))
    assert sympy.simplify("sin(x)**2 + cos(x)**2") == 1
    return torch.ones(len(completions)) * numpy.linalg.norm([3, 4])
"""


def main(folder: Path) -> None:
    folder.mkdir()
    (folder / "mine.py").write_text(FUNCTIONS)
    recipe = write_recipe(folder, "libraries", [{"prompt": "Count"}] * 8, [{"python": "mine.py:libraries", "timeout": "5m"}])
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    # As in a shell where the environment is activated.
    path = f"{sys.prefix}/bin:{os.environ['PATH']}"
    env = {"PATH": path, "HOME": str(folder), "FLEETUNE_COORDINATOR": address, "RAYON_NUM_THREADS": "1"}
    options = ["--listen", address, "--device", "cpu", "--vram", "1GiB", "--allow-reward-python", sys.prefix]

    def fleetune(*words: str, output: str = "json", status: int | None = 0) -> subprocess.CompletedProcess[str]:
        command = ["fleetune", *words, "--output", output]
        done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=600, check=False)
        assert status in (None, done.returncode), f"{command}: {done.stdout}{done.stderr}"
        return done

    with subprocess.Popen(["fleetune", "up", *options], env=env) as fleet:
        try:
            wait_until("the agent has joined", lambda: fleet.poll() is not None or '"offer"' in fleetune("agents", status=None).stdout)
            assert json.loads(fleetune("agents").stdout)[0]["offer"]["allowed_rewards"]["python"]
            job = json.loads(fleetune("submit", recipe, "--wait").stdout)
            assert job["phase"] == "succeeded" and job["latest"]["reward"] == 5, job
            print("the libraries run in the sandbox")
            check_styles(fleetune, folder)
        finally:
            fleet.terminate()


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
