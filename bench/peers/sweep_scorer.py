"""Scores the adapters of both sides with transformers and PEFT, in f32: sweep_scorer.py RUN...

RUN/scores.json gets `loss` and `accuracy` for each test row, of the adapter and, under `before`, of the model that the
search began with.

    labels      loss per token of the answer; whether greedy decoding gives exactly that answer
    summaries   loss per token of the answer; share of its tokens that are the likeliest
    dpo         DPO's loss against the SFT adapter; whether the chosen answer is likelier than the rejected one
"""

import copy
import functools
import json
import os
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from sweep_work import Json, read_lines

# These modules have no types for mypy. `peer` sets the environment for the others.
import_module("peer")
peft, smollm2, torch = map(import_module, ("peft", "smollm2", "torch"))

BATCH = 10


@functools.cache
def measure(base: str, adapter: str | None, test: Path, column: str) -> Any:
    """Returns [3, rows]: the log-probability of each answer in `column`, its likeliest tokens, and all its tokens."""
    model, tokenizer = smollm2.load("f32", folder=base)
    if adapter:
        model = peft.PeftModel.from_pretrained(model, adapter).merge_and_unload()
    rows = read_lines(test)
    prompts = [tokenizer.encode(row["prompt"]) for row in rows]
    texts = [torch.tensor(tokenizer.encode(row["prompt"] + row[column] + tokenizer.eos_token)) for row in rows]
    common = len(os.path.commonprefix([prompt[:-1] for prompt in prompts]))
    prefix = model.model(texts[0][None, :common], use_cache=True).past_key_values if common else None
    found = []
    for first in range(0, len(rows), BATCH):
        batch, cache = texts[first : first + BATCH], copy.deepcopy(prefix)
        if cache is not None:
            cache.batch_repeat_interleave(len(batch))
        # Padding on the right needs no mask.
        padded = torch.nn.utils.rnn.pad_sequence(batch, batch_first=True)
        states = model.model(padded[:, common:], past_key_values=cache).last_hidden_state
        for text, prompt, state in zip(batch, prompts[first : first + BATCH], states, strict=True):
            answer = text[len(prompt) :]
            logits = model.lm_head(state[len(prompt) - common - 1 :][: len(answer)])
            loss = torch.nn.functional.cross_entropy(logits, answer, reduction="sum")
            found.append([-loss.item(), (logits.argmax(-1) == answer).sum().item(), len(answer)])
    return torch.tensor(found).T


def scores(task: str, recipe: Json, adapter: str | None) -> Json:
    base, test = recipe["model_name_or_path"], Path(recipe["dataset_name"]).with_name("test.jsonl")
    if task == "dpo":
        own, reference = (
            measure(base, it, test, "chosen")[0] - measure(base, it, test, "rejected")[0]
            for it in (adapter, recipe["init_adapter"])
        )
        loss, accuracy = -torch.nn.functional.logsigmoid(recipe["beta"] * (own - reference)), own > 0
    else:
        likelihood, right, tokens = measure(base, adapter, test, "completion")
        loss, accuracy = -likelihood / tokens, (right == tokens if task == "labels" else right / tokens)
    return {"loss": loss.tolist(), "accuracy": accuracy.float().tolist()}


def main() -> None:
    torch.set_grad_enabled(False)
    for folder in map(Path, sys.argv[1:]):
        run = json.loads((folder / "run.json").read_text())
        score = functools.partial(scores, run["task"], run["recipe"])
        found = {**score(str(folder / "adapter")), "before": score(run["recipe"].get("init_adapter"))}
        (folder / "scores.json").write_text(json.dumps(found))


if __name__ == "__main__":
    main()
