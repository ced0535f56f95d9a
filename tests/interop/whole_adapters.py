"""Compares what `merge`, `init_adapter` and `adapters combine` make of PEFT's adapters with PEFT: towers, experts, added tokens and scores.

    python3 whole_adapters.py WORK

WORK is a new folder.
"""

import json
import shutil
import sys
import warnings
from pathlib import Path

import torch
import transformers
from families_in_peft import IDS, load, logits
from peft import AutoPeftModelForCausalLM, LoraConfig, PeftModel, get_peft_model
from programs import fleetune
from transformers import AutoModelForSequenceClassification

FIXTURES = Path(__file__).parent.parent / "fixtures"
SEVEN = ["q_proj", "k_proj", "v_proj", "o_proj", "gate_proj", "up_proj", "down_proj"]
TOLERANCE = 2e-4
# Fixture, keys of the adapter, and whether it can be combined.
FAMILIES: list[tuple[str, dict[str, object], bool]] = [
    *[(name, {}, True) for name in ["gemma3", "gemma4", "gemma4_unified", "gpt2", "gpt_neox", "ministral3", "phi", "qwen3_5", "qwen3_moe"]],
    ("qwen3_5", {"target_modules": ["q_proj", "proj", "pos_embed"], "rank_pattern": {"attn.proj": 4}}, True),
    ("qwen3_5", {"target_modules": ["q_proj", "proj"], "modules_to_save": ["merger"], "use_dora": True}, False),
    ("gemma3", {"target_modules": ["q_proj"], "modules_to_save": ["multi_modal_projector"], "bias": "lora_only"}, False),
    ("qwen3_5_moe", {"target_parameters": ["experts.gate_up_proj", "experts.down_proj"]}, True),
]
TOKENS: list[dict[str, object]] = [
    {"trainable_token_indices": [23, 20]},
    {"trainable_token_indices": {"embed_tokens": [23, 20], "lm_head": [7]}},
    {"trainable_token_indices": {"lm_head": [7]}},
    {"modules_to_save": ["embed_tokens", "lm_head", "norm"]},
]


def copy_of(fixture: str, work: Path) -> Path:
    """Copies a model into `work`, with a tokenizer."""
    base = shutil.copytree(FIXTURES / fixture, work / "base")
    for name in ["tokenizer.json", "tokenizer_config.json"]:
        shutil.copyfile(FIXTURES / "models/tiny-llama" / name, base / name)
    return base


def make(base: torch.nn.Module, keys: dict[str, object], out: Path) -> PeftModel:
    torch.manual_seed(0)
    model = get_peft_model(base, LoraConfig(**{"r": 2, "lora_alpha": 3, "target_modules": "all-linear", **keys}))
    for parameter in model.parameters():
        if parameter.requires_grad:
            parameter += 0.1 * torch.randn_like(parameter)
    model.save_pretrained(out)
    return model


def train(base: Path, out: Path, **keys: object) -> Path:
    """Trains one step, which by default changes nothing."""
    rows, recipe = out.with_suffix(".jsonl"), out.with_suffix(".json")
    rows.write_text('{"text": "The sky is blue."}\n')
    recipe.write_text(json.dumps({"model_name_or_path": base, "dataset_name": rows, "max_steps": 1, "learning_rate": 1e-12, **keys}, default=str))
    fleetune("train", recipe, "--out", out)
    return out


def merge(base: Path, adapter: Path) -> Path:
    out = adapter.with_suffix(".merged")
    fleetune("merge", adapter, "--base", base, "--out", out)
    return out


def assert_same(found: object, expected: object) -> None:
    torch.testing.assert_close(found, expected, rtol=0, atol=TOLERANCE)


def check_family(family: str, keys: dict[str, object], combines: bool, work: Path) -> None:
    base = copy_of(f"families/{family}/model", work)
    expected = make(load(base), keys, work / "peft").merge_and_unload().state_dict()
    assert_same(load(merge(base, work / "peft")).state_dict(), expected)
    results = [train(base, work / "continued", init_adapter=work / "peft")]
    if combines:
        results.append(work / "combined")
        fleetune("adapters", "combine", results[0], work / "peft", "--weights", "0.25,0.75", "--method", "cat", "--out", results[1])
    for adapter in results:
        assert_same(AutoPeftModelForCausalLM.from_pretrained(adapter, dtype=torch.float32).merge_and_unload().state_dict(), expected)


def check_own(fixture: str, keys: dict[str, object], work: Path) -> None:
    """Checks that PEFT's auto class applies all of an adapter that Fleetune began."""
    base = copy_of(fixture, work)
    adapter = train(base, work / "own", learning_rate=0.01, **keys)
    model, expected = AutoPeftModelForCausalLM.from_pretrained(adapter, dtype=torch.float32), logits(load(merge(base, adapter)), IDS)
    assert (expected - logits(load(base), IDS)).abs().max() > 10 * TOLERANCE
    assert_same(logits(model, IDS), expected)
    assert model.generate(input_ids=IDS[None], max_new_tokens=1, do_sample=False)[0, -1] == expected[-1].argmax()


def check_tokens(fixture: str, keys: dict[str, object], added: int, work: Path) -> None:
    base = copy_of(fixture, work)
    model = load(base)
    model.resize_token_embeddings(model.config.vocab_size + added, mean_resizing=False)
    expected = logits(make(model, keys, work / "peft"), IDS)
    assert_same(logits(load(merge(base, work / "peft")), IDS), expected)
    if not added:
        assert_same(logits(PeftModel.from_pretrained(load(base), train(base, work / "continued", init_adapter=work / "peft")), IDS), expected)


def check_reward(fixture: str, work: Path) -> None:
    base = copy_of(fixture, work)
    model = make(AutoModelForSequenceClassification.from_pretrained(base, num_labels=1), {"task_type": "SEQ_CLS"}, work / "peft")
    assert_same(logits(AutoModelForSequenceClassification.from_pretrained(merge(base, work / "peft")), IDS), logits(model, IDS))


@torch.no_grad()
def main(work: Path) -> None:
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    warnings.filterwarnings("ignore", "Setting `save_embedding_layers`|Model has `tie_word_embeddings")
    work.mkdir()

    def case(*name: object) -> Path:
        print("whole adapter:", *name, flush=True)
        return work / str(len(list(work.iterdir())))

    for family, keys, combines in FAMILIES:
        check_family(family, keys, combines, case(family, keys))
    for family in ["gpt_oss", "granite_hybrid", "lfm2", "ministral3", "nemotron_h", "qwen3_5", "qwen3_5_moe", "qwen3_moe", "qwen4_moe"]:
        check_own(f"families/{family}/model", {"target_modules": [*SEVEN, "gate_up_proj"]}, case(family, "usual names"))
    check_own("models/tiny-llama", {"modules_to_save": ["norm"]}, case("norms"))
    for fixture in ["models/tiny-llama", "models/tiny-llama-tied"]:
        for keys in TOKENS:
            for added in [0, 3]:
                check_tokens(fixture, keys, added, case(fixture, keys, added))
    for fixture in ["models/tiny-llama", *(f"families/{it}/model" for it in ["qwen3_5", "gemma3", "gpt2", "gpt_neox", "phi"])]:
        check_reward(fixture, case(fixture, "reward"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
