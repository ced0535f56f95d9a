"""Runs a coordinator with TLS and tokens under the official `openai` client, pydantic-ai and lm-eval.

    python3 run_fleet.py WORK

WORK is a new folder. A user trains an adapter and asks it with nothing but the variables of `fleetune env`.
Exits 1 when a check of `with_openai.py` or `with_frameworks.py` fails.
"""

import json
import sys
from pathlib import Path

from programs import run
from secured import PROGRAM, fleetune, secured_fleet

HERE = Path(__file__).resolve().parent


def main(work: Path) -> None:
    work.mkdir()
    recipe = work / "recipe.json"
    model, rows = HERE.parent / "fixtures/models/tiny-llama", HERE.parent / "fixtures/train/tiny-llama/rows.jsonl"
    recipe.write_text(json.dumps({"model_name_or_path": str(model), "dataset_name": str(rows), "max_steps": 2, "max_length": 128}))
    with secured_fleet(work) as user:
        run(PROGRAM, "submit", recipe, "--wait", env=user)
        for script in ("with_openai.py", "with_frameworks.py"):
            print(run(sys.executable, HERE / script, "job:1", env=fleetune(user, "env")), end="")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
