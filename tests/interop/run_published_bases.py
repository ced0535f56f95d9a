"""Compares published models with transformers and PEFT: token ids, greedy answers, a LoRA curve, and adapters in both directions.

    python3 run_published_bases.py WORK [MODEL…]

WORK is a new folder. A MODEL is a folder, or a name on the Hugging Face hub. allenai/OLMo-2-0425-1B-Instruct is not
among the defaults, because its weights take 6 GB in f32.
"""

import gc
import json
import os
import sys
from pathlib import Path

import torch
import vocabularies
from huggingface_hub import snapshot_download
from peft import LoraConfig, PeftModel, get_peft_model
from programs import Server, fleetune, free_port, serving
from transformers import (
    AutoModelForCausalLM,
    AutoTokenizer,
    PreTrainedModel,
    PreTrainedTokenizerBase,
)

MODELS = ["distilbert/distilgpt2", "EleutherAI/pythia-70m"]
# The last has an accent that NFC joins to its letter, and a run of spaces that is an added token in Pythia.
TEXTS = [*vocabularies.TEXTS, "cafe\u0301        au lait"]
PROMPTS = ["The longest river in the world is", "def add(a, b):\n"]
QUESTION = [{"role": "user", "content": "Name a river."}]
# Every step takes all rows, so their order does not matter.
ROWS = ["The ferry leaves at noon, unless the fog stays.", "A slow film, but its last scene is worth the wait of two hours."]
TOKENS, STEPS, RATE, TOLERANCE = 12, 5, 1e-4, 1e-4


def load(folder: Path, dtype: torch.dtype = torch.float32) -> PreTrainedModel:
    # Earlier models are in reference cycles.
    gc.collect()
    return AutoModelForCausalLM.from_pretrained(folder, dtype=dtype)


def check_server(folder: Path, tokenizer: PreTrainedTokenizerBase, work: Path) -> None:
    """Compares token ids and greedy answers."""
    address, greedy = f"127.0.0.1:{free_port()}", {"max_tokens": TOKENS, "temperature": 0}
    command = ["fleetune-under-test", "serve", folder, "--listen", address, "--device", "cpu", "--max-model-len", 128]
    with serving(Server(address, dict(os.environ)), command, "/v1/models", work / "log") as server:
        for text in TEXTS:
            assert server.post("/tokenize", prompt=text)["tokens"] == tokenizer.encode(text), f"{text!r} has other ids"
        answers = [(tokenizer.encode(it), server.post("/v1/completions", prompt=it, **greedy)["choices"][0]["text"]) for it in PROMPTS]
        if tokenizer.chat_template:
            ids = tokenizer.apply_chat_template(QUESTION, add_generation_prompt=True, return_dict=False)
            assert server.post("/tokenize", messages=QUESTION)["tokens"] == ids, "the chat has other ids"
            answers.append((ids, server.post("/v1/chat/completions", messages=QUESTION, **greedy)["choices"][0]["message"]["content"]))
    model = load(folder)
    for ids, found in answers:
        prompt = torch.tensor([ids])
        out = model.generate(prompt, attention_mask=torch.ones_like(prompt), max_new_tokens=TOKENS, do_sample=False, use_cache=True)
        expected = tokenizer.decode(out[0, len(ids) :], skip_special_tokens=True)
        assert found == expected, f"the answer is {found!r}, expected {expected!r}"
        print(f"  answers {found!r}")


def loss_of(model: PeftModel, rows: list[torch.Tensor]) -> torch.Tensor:
    """Returns the mean loss of all tokens without dropout, in the model's dtype."""
    logits = [model.eval()(input_ids=row[None], use_cache=False).logits[0, :-1] for row in rows]
    return torch.nn.functional.cross_entropy(torch.cat(logits), torch.cat([row[1:] for row in rows]))


def curve_of_peft(base: PreTrainedModel, start: Path, rows: list[torch.Tensor]) -> list[float]:
    """Returns the loss before each step, and after the last."""
    model, losses = PeftModel.from_pretrained(base, start, is_trainable=True), []
    optimizer = torch.optim.AdamW([it for it in model.parameters() if it.requires_grad], lr=RATE, weight_decay=0)
    for _ in range(STEPS):
        optimizer.zero_grad()
        loss = loss_of(model, rows)
        loss.backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        losses.append(loss.item())
    return [*losses, loss_of(model, rows).item()]


def curve_of_fleetune(folder: Path, start: Path, rows: list[torch.Tensor], work: Path) -> list[float]:
    """Returns the loss before each step, and that of the result in PEFT."""
    (work / "rows.jsonl").write_text("".join(json.dumps({"text": it}) + "\n" for it in ROWS))
    files = {"model_name_or_path": folder, "dataset_name": work / "rows.jsonl", "init_adapter": start}
    steps = {"max_steps": STEPS, "max_length": 64, "per_device_train_batch_size": len(ROWS), "dtype": "float32"}
    optimizer = {"learning_rate": RATE, "lr_scheduler_type": "constant", "weight_decay": 0, "max_grad_norm": 1.0}
    (work / "recipe.json").write_text(json.dumps(files | steps | optimizer, default=str))
    gc.collect()
    fleetune("train", work / "recipe.json", "--out", work / "trained")
    losses = [json.loads(line)["loss"] for line in (work / "trained/metrics.jsonl").read_text().splitlines()]
    return [*losses, loss_of(PeftModel.from_pretrained(load(folder), work / "trained"), rows).item()]


def distance(found: list[float], expected: list[float]) -> float:
    return max(abs(a / b - 1) for a, b in zip(found, expected, strict=True))


def check_curve(folder: Path, tokenizer: PreTrainedTokenizerBase, work: Path) -> None:
    """Trains from an adapter of PEFT. The curves may differ by as much as PEFT's own in f32 and f64."""
    start, rows = work / "start", [torch.tensor([*tokenizer.encode(it), tokenizer.eos_token_id]) for it in ROWS]
    torch.manual_seed(0)
    get_peft_model(load(folder), LoraConfig(r=4, lora_alpha=8, target_modules="all-linear", task_type="CAUSAL_LM")).save_pretrained(start)
    found, expected = curve_of_fleetune(folder, start, rows, work), curve_of_peft(load(folder), start, rows)
    error, allowed = distance(found, expected), TOLERANCE
    if error > allowed:
        exact = curve_of_peft(load(folder, torch.float64), start, rows)
        error, allowed = min(error, distance(found, exact)), max(allowed, distance(expected, exact))
    print(f"  loss {found[0]:.6f} to {found[-1]:.6f}; relative difference from PEFT {error:.1e} (allowed {allowed:.1e})")
    assert error <= allowed, f"the losses are {found}, expected {expected}"
    assert found[-1] < found[0] * (1 - 3 * allowed), "the adapter changes too little to be compared"


def main(work: Path, models: list[str]) -> None:
    for name in models:
        print(name, flush=True)
        folder = Path(name if Path(name).is_dir() else snapshot_download(name, allow_patterns=["*.json", "*.safetensors"])).resolve()
        own, tokenizer = work / Path(name).name, AutoTokenizer.from_pretrained(folder)
        own.mkdir(parents=True)
        check_server(folder, tokenizer, own)
        check_curve(folder, tokenizer, own)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), sys.argv[2:] or MODELS)
