"""Compares the scores of whole reward models in GRPO with those of transformers. The argument is a new folder."""

import json
import sys
from pathlib import Path

import torch
from programs import fleetune
from transformers import (
    AutoModelForSequenceClassification,
    AutoTokenizer,
    PreTrainedModel,
)

ROOT = Path(__file__).resolve().parents[2]
MODELS = ROOT / "tests/fixtures/models"
# Its tokenizer is not that of the reward models.
POLICY = ROOT / "cli/assets/demo/model"
TOKENIZER = AutoTokenizer.from_pretrained(MODELS / "tiny-llama")
# transformers scores the last token that is not padding, and some models pad with their end token.
PADDING = {"tiny-llama": TOKENIZER.eos_token_id, "tiny-qwen3": TOKENIZER.pad_token_id, "tiny-qwen2": None}
QUESTION, SYSTEM = "Where is the ship?", "Be brief."
ANSWERS = 8
TOLERANCE = 1e-4


def save_reward_model(folder: Path) -> PreTrainedModel:
    """Saves the tiny model that has the name of `folder`, with a random score layer."""
    model = AutoModelForSequenceClassification.from_pretrained(MODELS / folder.name, num_labels=1, dtype=torch.float32)
    model.config.pad_token_id = PADDING[folder.name]
    torch.nn.init.normal_(model.score.weight, std=0.2)
    model.save_pretrained(folder)
    TOKENIZER.save_pretrained(folder)
    return model


def scored_text(completion: str, is_chat: bool) -> str:
    if not is_chat:
        return f"{QUESTION}{completion}{TOKENIZER.eos_token}"
    turns = {"system": SYSTEM, "user": QUESTION, "assistant": completion}
    return str(TOKENIZER.apply_chat_template([{"role": role, "content": text} for role, text in turns.items()], tokenize=False))


def check(work: Path, models: dict[str, PreTrainedModel], is_chat: bool) -> None:
    prompt = [{"role": "user", "content": QUESTION}] if is_chat else QUESTION
    (work / "rows.jsonl").write_text(json.dumps({"prompt": prompt}) + "\n")
    recipe = {
        "task": "grpo",
        "model_name_or_path": str(POLICY),
        "dataset_name": "rows.jsonl",
        "system_prompt": SYSTEM if is_chat else None,
        "rewards": [{"model": name, "name": name} for name in models],
        "dtype": "float32",
        "num_generations": ANSWERS,
        "max_completion_length": 12,
        "max_length": 128,
        "max_steps": 1,
        "log_completions": True,
    }
    (work / "recipe.json").write_text(json.dumps(recipe))
    out = work / ("chat" if is_chat else "text")
    fleetune("train", work / "recipe.json", "--device", "cpu", "--out", out)
    answers = [json.loads(line) for line in (out / "completions.jsonl").read_text().splitlines()]
    assert len(answers) == ANSWERS
    inputs = [TOKENIZER(scored_text(answer["completion"], is_chat), return_tensors="pt").input_ids for answer in answers]
    for name, model in models.items():
        differences = [abs(model(ids).logits.item() - answer["rewards"][name]) for ids, answer in zip(inputs, answers, strict=True)]
        assert max(differences) < TOLERANCE, (name, differences, answers)
        print(f"{name}, {out.name}: the scores of transformers within {max(differences):.1e}")


def main(work: Path) -> None:
    work.mkdir()
    torch.manual_seed(0)
    models = {name: save_reward_model(work / name) for name in PADDING}
    for is_chat in (True, False):
        check(work, models, is_chat)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
