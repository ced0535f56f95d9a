"""One node of TRL's SFTTrainer under torchrun, on the CPU with Gloo. Its last line has the seconds of the timed steps."""

import argparse
import json
import tempfile
import time
from itertools import pairwise
from typing import Any

from datasets import Dataset  # type: ignore[import-not-found]
from peft import LoraConfig  # type: ignore[import-not-found]
from transformers import TrainerCallback  # type: ignore[import-not-found]
from trl import SFTConfig, SFTTrainer  # type: ignore[import-not-found]


class Ends(TrainerCallback):  # type: ignore[misc]
    """Notes the end of each step."""

    def __init__(self) -> None:
        self.times: list[float] = []

    def on_step_end(self, *_: Any, **__: Any) -> None:
        self.times.append(time.monotonic())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model")
    parser.add_argument("rows")
    parser.add_argument("--dtype", required=True)
    for option in ("--batch", "--rank", "--steps"):
        parser.add_argument(option, type=int, required=True)
    args = parser.parse_args()
    ends = Ends()
    with tempfile.TemporaryDirectory() as out, open(args.rows) as rows:
        config = SFTConfig(
            output_dir=out,
            model_init_kwargs={"dtype": args.dtype},
            per_device_train_batch_size=args.batch,
            max_steps=args.steps + 1,
            use_cpu=True,
            bf16=args.dtype == "bfloat16",
            # TRL turns it on by default, which is slower.
            gradient_checkpointing=False,
            ddp_backend="gloo",
            ddp_find_unused_parameters=False,
            save_strategy="no",
            report_to=[],
            disable_tqdm=True,
        )
        data = Dataset.from_list([json.loads(line) for line in rows])
        lora = LoraConfig(r=args.rank, target_modules="all-linear", task_type="CAUSAL_LM")
        SFTTrainer(args.model, args=config, train_dataset=data, peft_config=lora, callbacks=[ends]).train()
    print(json.dumps([end - start for start, end in pairwise(ends.times)]))


if __name__ == "__main__":
    main()
