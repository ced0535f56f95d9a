"""Exchanges adapters of every family with PEFT.

    python3 families_in_peft.py FAMILIES OURS THEIRS

FAMILIES is tests/fixtures/families. OURS has a folder FAMILY.KIND for each adapter of Fleetune, with `adapter/` and
`logits.safetensors`; PEFT must create exactly its tensors and give its logits. THEIRS gets such folders with adapters of PEFT.
"""

import copy
import sys
from pathlib import Path

import torch
import transformers
from peft import LoraConfig, PeftModel, get_peft_model, get_peft_model_state_dict
from safetensors.torch import load_file, save_file
from transformers import PreTrainedModel

TOLERANCE = 2e-4
# Within the budget of the tiny Qwen4's indexer, whose adapter Fleetune passes over.
IDS = torch.arange(8) ** 2 * 3 % 41 + 20


def load(folder: Path) -> PreTrainedModel:
    name = transformers.AutoConfig.from_pretrained(folder).architectures[0]
    return getattr(transformers, name).from_pretrained(folder, dtype=torch.float32, attn_implementation="eager", experts_implementation="eager")


def logits(model: torch.nn.Module, ids: torch.Tensor) -> torch.Tensor:
    with torch.no_grad():
        return model.eval()(input_ids=ids.long()[None], use_cache=False).logits[0]


def problems(base: PreTrainedModel, case: Path) -> list[str]:
    """Returns the ways in which PEFT differs from Fleetune for the adapter of `case`."""
    ours = load_file(case / "logits.safetensors")
    plain = logits(base, ours["input_ids"])
    model = PeftModel.from_pretrained(copy.deepcopy(base), case / "adapter")
    theirs = logits(model, ours["input_ids"])
    created = set(get_peft_model_state_dict(model, save_embedding_layers=False))
    saved = set(load_file(case / "adapter/adapter_model.safetensors"))
    difference, moved = ((theirs - other).abs().max().item() for other in (ours["logits"], plain))
    print(f"{case.name}: {len(saved)} tensors; logits differ by {difference:.1e}; the adapter moves them by {moved:.1e}")
    checks = [
        (created <= saved, f"missing {sorted(created - saved)}"),
        (saved <= created, f"unexpected {sorted(saved - created)}"),
        (difference <= TOLERANCE, f"logits differ by {difference:.1e}"),
        (moved > 10 * TOLERANCE, "the adapter changes nothing"),
    ]
    return [f"{case.name}: {why}" for holds, why in checks if not holds]


def kinds(base: PreTrainedModel) -> dict[str, dict[str, object]]:
    """Returns the settings of PEFT's adapters: all linear layers, towers included, and all experts."""
    mamba = {"exclude_modules": ["out_proj"]} if base.config.model_type == "nemotron_h" else {}
    stacked = {name.rsplit(".", 1)[1] for name, it in base.named_parameters() if ".experts." in name and it.ndim == 3}
    experts = {"target_modules": ["q_proj"], "exclude_modules": ".*vision.*", "target_parameters": [f"experts.{it}" for it in sorted(stacked)]}
    return {"linear": {"target_modules": "all-linear", **mamba}} | ({"experts": experts} if stacked else {})


def make(base: PreTrainedModel, settings: dict[str, object], case: Path) -> None:
    torch.manual_seed(0)
    model = get_peft_model(copy.deepcopy(base), LoraConfig(r=2, lora_alpha=1, init_lora_weights=False, **settings))
    model.save_pretrained(case / "adapter", save_embedding_layers=False)
    save_file({"input_ids": IDS, "logits": logits(model, IDS).contiguous()}, case / "logits.safetensors")


def main(families: Path, ours: Path, theirs: Path) -> None:
    transformers.utils.logging.disable_progress_bar()
    found = []
    for family in sorted({case.stem for case in ours.iterdir()}):
        base = load(families / family / "model")
        found += [why for case in sorted(ours.glob(f"{family}.*")) for why in problems(base, case)]
        for kind, settings in kinds(base).items():
            make(base, settings, theirs / f"{family}.{kind}")
    if found:
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
