"""Runs NumPy, SymPy, math-verify and PyTorch in an agent's sandbox. The argument is a new folder."""

import json
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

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
    (folder / "rows.jsonl").write_text('{"prompt": "Count"}\n' * 8)
    recipe = {
        "task": "grpo",
        "model_name_or_path": str(Path(__file__).resolve().parents[1] / "fixtures/models/tiny-llama"),
        "dataset_name": "rows.jsonl",
        "rewards": [{"python": "mine.py:libraries", "timeout": "5m"}],
        "max_completion_length": 4,
        "max_length": 64,
        "max_steps": 1,
    }
    (folder / "recipe.json").write_text(json.dumps(recipe))
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    env = {"PATH": os.environ["PATH"], "HOME": str(folder), "FLEETUNE_COORDINATOR": address}
    options = ["--listen", address, "--device", "cpu", "--vram", "1GiB", "--allow-reward-python", sys.prefix]

    def fleetune(*words: str) -> bytes:
        command = ["fleetune", *words, "--output", "json"]
        return subprocess.run(command, cwd=folder, env=env, stdout=subprocess.PIPE, timeout=600, check=False).stdout

    with subprocess.Popen(["fleetune", "up", *options], env=env) as fleet:
        try:
            while b'"offer"' not in (agents := fleetune("agents")):
                assert fleet.poll() is None
                time.sleep(0.1)
            assert json.loads(agents)[0]["offer"]["allowed_rewards"]["python"]
            job = json.loads(fleetune("submit", "recipe.json", "--wait"))
            assert job["phase"] == "succeeded" and job["latest"]["reward"] == 5, job
        finally:
            fleet.terminate()
    print("the libraries run in the sandbox")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
