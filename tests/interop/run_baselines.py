"""Compares `eval` with its peers: few-shot baselines with lm-evaluation-harness, probabilities with transformers, and a
trained adapter's answer with that of the Python code on its card.

    python3 run_baselines.py WORK

WORK is a new folder. One of the two models has a chat template.
"""

import contextlib
import gc
import io
import json
import os
import re
import sys
from pathlib import Path
from typing import Any

import torch
from huggingface_hub import snapshot_download
from programs import SMOLLM2, fleetune
from transformers import AutoModelForCausalLM, AutoTokenizer, PreTrainedModel

MODELS = ["distilbert/distilgpt2", SMOLLM2]
CLASSES = ["animal", "city", "fruit"]
TRAIN = {"otter": "animal", "Lisbon": "city", "plum": "fruit", "heron": "animal", "Oslo": "city", "mango": "fruit"}
# The card's code asks about the last.
TEST = {"badger": "animal", "Madrid": "city", "pear": "fruit", "horse": "animal", "Paris": "city", "Your text": "fruit"}
SYSTEM, TEMPLATE = "Name the kind: animal, city or fruit.", "Word: {{ text }}\nKind:"
SHOTS, TOKENS, TOLERANCE = 3, 6, 1e-4

Line = dict[str, Any]


def write_rows(path: Path, rows: dict[str, str]) -> str:
    path.write_text("".join(json.dumps({"text": text, "label": label}) + "\n" for text, label in rows.items()))
    return str(path)


def evaluate(model: Path, work: Path, *flags: object) -> tuple[Line, list[Line]]:
    scores = fleetune("eval", model, "--data", work / "test.jsonl", "--answers", work / "said.jsonl", *flags)[0]
    return scores, [json.loads(line) for line in (work / "said.jsonl").read_text().splitlines()]


def harness(model: PreTrainedModel, tokenizer: Any, examples: list[str], work: Path) -> Line:
    """Returns what lm-evaluation-harness makes of the same rows and examples. It writes the prompts itself."""
    import lm_eval
    from lm_eval.models.huggingface import HFLM
    from lm_eval.tasks import TaskManager

    is_chat = tokenizer.chat_template is not None
    files = {"test": str(work / "test.jsonl"), "train": write_rows(work / "shots.jsonl", {it: TRAIN[it] for it in examples or TRAIN})}
    common = {
        "dataset_path": "json",
        "dataset_kwargs": {"data_files": files, "cache_dir": str(work / "datasets")},
        "test_split": "test",
        "fewshot_split": "train",
        "fewshot_config": {"sampler": "first_n"},
        "num_fewshot": len(examples),
        "description": SYSTEM if is_chat else f"{SYSTEM}\n\n",
        "doc_to_text": TEMPLATE,
        "doc_to_target": "label",
        # A turn of the assistant begins without a space.
        "target_delimiter": "" if is_chat else " ",
    }
    choose = {"task": "choose", "output_type": "multiple_choice", "doc_to_choice": CLASSES}
    write = {"task": "write", "output_type": "generate_until", "generation_kwargs": {"until": ["\n"], "max_gen_toks": TOKENS}}
    return lm_eval.simple_evaluate(
        HFLM(model, tokenizer=tokenizer),
        tasks=[common | choose, common | write],
        task_manager=TaskManager(include_defaults=False),
        apply_chat_template=is_chat,
        fewshot_as_multiturn=is_chat,
        bootstrap_iters=0,
    )


def probability_of(model: PreTrainedModel, line: Line) -> float:
    """Returns the probability of as many greedy tokens as the completion has."""
    ids, total = list(line["prompt_token_ids"]), 1.0
    for _ in range(line["tokens"]):
        best = model(torch.tensor([ids])).logits[0, -1].softmax(-1).max(-1)
        ids.append(int(best.indices))
        total *= float(best.values)
    return total


@torch.no_grad()
def check_baselines(folder: Path, work: Path) -> None:
    model, tokenizer = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32), AutoTokenizer.from_pretrained(folder)
    for shots in (0, SHOTS):
        flags = ["--recipe", work / "recipe.json", "--num-fewshot", shots, "--stop", r"\n", "--likeliest-class", "--probability"]
        scores, lines = evaluate(folder, work, *flags)
        written, chosen = ([it for it in lines if it["kind"] == kind] for kind in ("answer", "choice"))
        examples = re.findall(r"Word: (.*)", written[0]["prompt"])[:-1]
        assert len(examples) == shots and set(examples) <= set(TRAIN), examples
        theirs = harness(model, tokenizer, examples, work)
        errors, probability_errors = [], []
        for ours, sample in zip(written, theirs["samples"]["write"], strict=True):
            assert ours["prompt"] == sample["arguments"][0][0], (ours, sample)
            assert ours["answer"].strip() == sample["filtered_resps"][0].strip(), (ours, sample)
            probability_errors.append(abs(ours["probability"] - probability_of(model, ours)))
        for ours, sample in zip(chosen, theirs["samples"]["choose"], strict=True):
            pairs = [(a, b) for a, (b, _) in zip(ours["log_likelihoods"], sample["filtered_resps"], strict=True)]
            # The harness also scores the white space that ends a prompt, which is the same for all choices.
            offset = pairs[0][0] - pairs[0][1] if tokenizer.chat_template else 0
            errors += [abs(a - b - offset) / max(1, -b) for a, b in pairs]
        print(f"  {shots}-shot: acc {scores['acc']:.2f}; likelihoods differ by {max(errors):.1e}, probabilities by {max(probability_errors):.1e}")
        assert max(errors) <= TOLERANCE and max(probability_errors) <= TOLERANCE
        for name in ("acc", "acc_norm"):
            assert abs(scores[name] - theirs["results"]["choose"][f"{name},none"]) < 1e-9, (name, scores, theirs["results"])


def check_card(work: Path) -> None:
    fleetune("train", work / "recipe.json", "--out", work / "trained")
    _, lines = evaluate(work / "trained", work, "--no-base", "--max-new-tokens", TOKENS)
    [code] = re.findall(r"```python\n(.*?)```", (work / "trained/README.md").read_text(), re.DOTALL)
    names: Line = {}
    with contextlib.chdir(work / "trained"), contextlib.redirect_stdout(io.StringIO()) as printed:
        exec(code, names)  # noqa: S102
    assert names["inputs"]["input_ids"][0].tolist() == lines[-1]["prompt_token_ids"], (code, lines[-1])
    assert printed.getvalue().strip() == lines[-1]["answer"].strip() != "", (printed.getvalue(), lines[-1])
    print(f"  the card's code answers {printed.getvalue().strip()!r}")


def main(work: Path) -> None:
    os.environ["HF_DATASETS_OFFLINE"] = "1"
    for name in MODELS:
        print(name, flush=True)
        folder, own = Path(snapshot_download(name, allow_patterns=["*.json", "*.safetensors"])), work / Path(name).name
        own.mkdir(parents=True)
        write_rows(own / "test.jsonl", TEST)
        files = {"model_name_or_path": str(folder), "dataset_name": write_rows(own / "train.jsonl", TRAIN), "eval_dataset": "train.jsonl"}
        # As in the recipes of `init`, an answer in plain text begins with a space.
        answer = "{{ label }}" if name == SMOLLM2 else " {{ label }}"
        prompts = {"system_prompt": SYSTEM, "prompt_template": TEMPLATE, "completion_template": answer}
        answers = {"predict_with_generate": True, "eval_max_new_tokens": TOKENS}
        steps = {"max_steps": 8, "max_length": 64, "learning_rate": 1e-3, "per_device_train_batch_size": 3, "dtype": "float32"}
        (own / "recipe.json").write_text(json.dumps(files | prompts | answers | steps))
        check_baselines(folder, own)
        gc.collect()
        check_card(own)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
