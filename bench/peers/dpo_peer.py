"""The Python side of compare-dpo.

    dpo_peer.py fetch MODELS   downloads the example's two models
    dpo_peer.py trl OUT        trains OUT/sft on OUT/train.jsonl with each β, and writes OUT/trl-β
    dpo_peer.py score OUT      samples from every adapter, and writes OUT/scores.json
"""

import json
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from sweep_work import Json, read_lines

# These modules have no types for mypy.
datasets, peft, pyarrow, torch, transformers, trl = map(
    import_module, ("datasets", "peft", "pyarrow", "torch", "transformers", "trl")
)

SAMPLES = 2
PROMPTS_AT_ONCE = 16
SHARED_KEYS = ("learning_rate", "num_train_epochs", "per_device_train_batch_size", "max_length", "train_sampling_strategy")


def fetch(models: Path) -> None:
    # Fleetune applies no dropout to a base, and without it TRL is faster.
    no_dropout = {"attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0}
    classifier = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
    for folder, name, kind, options in (
        ("distilgpt2", "distilbert/distilgpt2", transformers.AutoModelForCausalLM, no_dropout),
        ("sentiment", classifier, transformers.AutoModelForSequenceClassification, {}),
    ):
        transformers.AutoTokenizer.from_pretrained(name).save_pretrained(models / folder)
        kind.from_pretrained(name, **options).save_pretrained(models / folder)


def load(out: Path, run: Json) -> tuple[Any, Any]:
    """Returns the SFT model and its tokenizer."""
    base = transformers.AutoModelForCausalLM.from_pretrained(run["model"], dtype=torch.float32)
    tokenizer = transformers.AutoTokenizer.from_pretrained(run["model"], padding_side="left")
    tokenizer.pad_token = tokenizer.eos_token
    return peft.PeftModel.from_pretrained(base, str(out / "sft"), is_trainable=True), tokenizer


def train(out: Path) -> None:
    run = json.loads((out / "run.json").read_text())
    keys = {key: run["recipe"][key] for key in SHARED_KEYS}
    keys |= {"use_cpu": True, "bf16": False, "gradient_checkpointing": False, "save_strategy": "no", "report_to": []}
    pairs = datasets.Dataset(pyarrow.Table.from_pylist(read_lines(out / "train.jsonl")), fingerprint="pairs")
    for beta in run["betas"]:
        model, tokenizer = load(out, run)
        config = trl.DPOConfig(str(out / f"trl-{beta}"), beta=beta, logging_steps=1, disable_tqdm=True, **keys)
        # TRL copies the adapter for its reference.
        trainer = trl.DPOTrainer(model, args=config, train_dataset=pairs, processing_class=tokenizer)
        trainer.train()
        trainer.save_state()
        model.save_pretrained(config.output_dir, selected_adapters=["default"])


def sample(model: Any, tokenizer: Any, prompts: list[str], tokens: int) -> tuple[list[str], Any]:
    """Returns SAMPLES texts for each prompt by the adapter `policy`, and their KL divergences from SFT in nats."""
    inputs, end = tokenizer(prompts, return_tensors="pt", padding=True), tokenizer.eos_token_id
    options = {"do_sample": True, "temperature": 1.0, "top_k": 0, "top_p": 1.0, "eos_token_id": end, "pad_token_id": end}
    model.set_adapter("policy")
    ids = model.generate(**inputs, **options, max_new_tokens=tokens, num_return_sequences=SAMPLES)
    start = inputs["input_ids"].shape[1]
    is_end = (ids[:, start:] == end).long()
    is_sampled = (is_end.cumsum(1) == is_end).long()
    mask = torch.cat([inputs["attention_mask"].repeat_interleave(SAMPLES, 0), is_sampled], 1)

    def log_probabilities(adapter: str) -> Any:
        model.set_adapter(adapter)
        logits = model(ids, attention_mask=mask, position_ids=(mask.cumsum(1) - 1).clamp(min=0)).logits
        return logits[:, start - 1 : -1].log_softmax(-1)

    # The exact divergence at each position has the mean of the sampled token's log-ratio, and less variance.
    policy = log_probabilities("policy")
    divergences = (policy.exp() * (policy - log_probabilities("default"))).sum(-1)
    return tokenizer.batch_decode(ids, skip_special_tokens=True), (divergences * is_sampled).sum(1)


def score(out: Path) -> None:
    """Writes the mean reward and KL divergence of each held-out prompt, and the texts, by adapter."""
    run = json.loads((out / "run.json").read_text())
    torch.set_grad_enabled(False)
    classify = transformers.pipeline("text-classification", run["classifier"], top_k=None, device="cpu")
    scores: Json = {}
    for name in ["sft", *(f"{side}-{beta}" for beta in run["betas"] for side in ("fleetune", "trl"))]:
        model, tokenizer = load(out, run)
        model.load_adapter(str(out / name), "policy")
        model.eval()
        scores[name] = {"reward": [], "kl": [], "texts": []}
        for first in range(0, len(run["prompts"]), PROMPTS_AT_ONCE):
            torch.manual_seed(first)
            prompts = run["prompts"][first : first + PROMPTS_AT_ONCE]
            texts, divergences = sample(model, tokenizer, prompts, run["recipe"]["eval_max_new_tokens"])
            labels = classify(texts, batch_size=len(texts), truncation=True, max_length=classify.model.config.max_position_embeddings)
            rewards = torch.tensor([it["score"] for of_text in labels for it in of_text if it["label"] == "POSITIVE"])
            scores[name]["texts"] += texts
            for key, values in (("reward", rewards), ("kl", divergences)):
                scores[name][key] += values.view(-1, SAMPLES).mean(1).tolist()
    (out / "scores.json").write_text(json.dumps(scores))


if __name__ == "__main__":
    {"fetch": fetch, "trl": train, "score": score}[sys.argv[1]](Path(sys.argv[2]))
