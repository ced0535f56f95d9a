"""Loads the results of a coordinator with TLS and tokens by name, in huggingface_hub, PEFT and transformers.

    python3 run_hub.py WORK

WORK is a new folder. Exits 1 when a check of `with_hub.py` fails.
"""

import json
import shutil
import sys
from pathlib import Path

import with_hub
from programs import run
from secured import PROGRAM, secured_fleet

FIXTURES = Path(__file__).resolve().parent.parent / "fixtures"


def main(work: Path) -> None:
    # The recipe's name of this folder has the form of the hub's names.
    base = Path(shutil.copytree(FIXTURES / "models/tiny-llama", work / "lab/tiny"))
    recipe, rows = work / "recipe.json", FIXTURES / "train/tiny-llama/rows.jsonl"
    keys = {"model_name_or_path": "lab/tiny", "dataset_name": str(rows), "max_steps": 2, "max_length": 128, "learning_rate": 0.01}
    recipe.write_text(json.dumps(keys))
    with secured_fleet(work) as ann:
        run(PROGRAM, "submit", recipe, "--wait", env=ann)
        run(PROGRAM, "merge", "--job", 1, "--wait", env=ann)
        run(PROGRAM, "submit", recipe, "--set", "use_peft=false", "--wait", env=ann)
        with_hub.aim_at(ann, work / "cache")
        pulled = {job: work / f"job-{job}" for job in (1, 2, 3)}
        for job, folder in pulled.items():
            run(PROGRAM, "adapters", "pull", job, "--out", folder, env=ann)
        with_hub.check_adapter(1, base, pulled[1], has_named_base=True)
        with_hub.check_model(2, base, pulled[2])
        with_hub.check_model(3, base, pulled[3])
        with_hub.check_snapshot("jobs/last", pulled[3])
        with_hub.check_client(1, ann)
    print("hub: an adapter, a merge and a full fine-tuning give the logits of their pulled folders")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
