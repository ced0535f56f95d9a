"""The tasks and settings that both sides of compare-sweeps get. The rows are those of `fleetune example`."""

import csv
import json
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ROOT = Path(__file__).resolve().parents[2]
TASKS = ("labels", "summaries", "dpo")
# On a CPU, TRL computes the head at every position. The first peer does so only at labelled ones, as TRL does on a GPU.
PEER = "Optuna with TRL"
PLAIN_PEER = "Optuna with TRL, whole head"
PEERS = (PEER, PLAIN_PEER)
BATCH = 4
RANK = 16
TRIALS = 9
REDUCTION = 3
# Rows that only the SFT before DPO learns. They teach the form of a label, but hardly which one is right.
SFT_ROWS = 12
INSTRUCTION = """Sort this message to our shop. Answer with one label.
address: change where it goes
cancel: stop an order
damage: arrived broken
discount: codes and offers
invoice: bills and receipts
login: account access
payment: cards and charges
return: send it back
stock: availability
tracking: where a parcel is"""


@dataclass(frozen=True)
class Work:
    """One task at one size, with the folder of its rows and results."""

    task: str
    folder: Path
    model: Path
    dtype: str
    steps: int
    validation_rows: int
    seed: int

    def recipe(self) -> Json:
        """Returns the recipe of a trial. It evaluates only where the trial pauses or ends."""
        dpo = {"task": "dpo", "beta": 0.1, "init_adapter": str(self.folder / "sft")}
        return {
            "model_name_or_path": str(self.model),
            "dataset_name": str(self.folder / "train.jsonl"),
            "eval_dataset": str(self.folder / "validation.jsonl"),
            "dtype": self.dtype,
            "max_length": 256,
            "max_steps": self.steps,
            "eval_steps": self.steps,
            "load_best_model_at_end": False,
            "per_device_train_batch_size": BATCH,
            "per_device_eval_batch_size": 8,
            "train_sampling_strategy": "sequential",
            "lr_scheduler_type": "linear",
            "gradient_checkpointing": False,
            "seed": self.seed,
            "r": RANK,
            **(dpo if self.task == "dpo" else {"lora_alpha": 2 * RANK}),
        }

    def halving(self) -> Json:
        """Returns the `sweep` of the timed search."""
        low, high = (2e-5, 2e-3) if self.task == "dpo" else (1e-4, 1e-2)
        return {
            "strategy": "asha",
            "stratified": True,
            "max_trials": TRIALS,
            "reduction_factor": REDUCTION,
            "seed": self.seed,
            "parameters": {"learning_rate": {"min": low, "max": high, "distribution": "log_uniform"}},
        }

    def rungs(self) -> list[int]:
        """Returns the steps after which that search evaluates."""
        return [self.steps // REDUCTION**2, self.steps // REDUCTION, self.steps]

    def write_rows(self) -> None:
        """Writes disjoint rows for training, validation and test. Training gets no more rows than it reaches."""
        train, test = (examples(self.task, split) for split in ("train", "test"))
        splits = {"test": test, "validation": train[: self.validation_rows]}
        train = train[self.validation_rows :]
        if self.task == "dpo":
            write_lines(self.folder / "sft.jsonl", train[:SFT_ROWS])
            train = train[SFT_ROWS:]
        splits["train"] = train[: BATCH * min(self.steps, len(train) // BATCH)]
        for name, rows in splits.items():
            write_lines(self.folder / f"{name}.jsonl", pairs(rows) if self.task == "dpo" else rows)


def examples(task: str, split: str) -> list[Json]:
    """Returns prompts with completions, shuffled. They are plain text, as a chat template would add a common prompt."""
    source = ROOT / "cli/assets/example" / ("summaries" if task == "summaries" else "intents") / f"{split}.csv"
    rows = list(csv.DictReader(source.read_text().splitlines()))
    random.Random(0).shuffle(rows)
    if task == "summaries":
        return [{"prompt": f"{it['text']}\nSummary:", "completion": f" {it['summary']}"} for it in rows]
    start = f"{INSTRUCTION}\n\n" if task == "labels" else ""
    return [{"prompt": f"{start}Message: {it['message']}\nLabel:", "completion": f" {it['intent']}"} for it in rows]


def pairs(rows: list[Json]) -> list[Json]:
    """Returns pairs that prefer the label of each message to the label of another."""
    chance = random.Random(0)
    wrong = [chance.choice([it["completion"] for it in rows if it["completion"] != row["completion"]]) for row in rows]
    return [{"prompt": row["prompt"], "chosen": row["completion"], "rejected": it} for row, it in zip(rows, wrong, strict=True)]


def write_lines(path: Path, rows: list[Json]) -> None:
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def read_lines(path: Path) -> list[Json]:
    return [json.loads(line) for line in path.read_text().splitlines()]
