"""Trains adapters on AWQ, GPTQ and compressed-tensors checkpoints, and opens them on those checkpoints in PEFT and llama.cpp.

    PYTHONPATH=$(./install-quantisers) python3 run_quantised.py WORK [NAME…]

WORK is a new folder, and a NAME a folder of tests/fixtures/quantised. The expected logits are those of Fleetune's merge
in f32, which `merge` has compared with its base and adapter.
"""

import json
import os
import sys
from pathlib import Path

import torch
import transformers
from in_llama_cpp import compare
from peft import PeftModel
from programs import fleetune, llama_server
from transformers import AutoModelForCausalLM, PreTrainedModel

FIXTURES = Path(__file__).resolve().parent.parent / "fixtures/quantised"
IDS = [7 + 37 * i % 500 for i in range(24)]
# The libraries round weights or activations to 16 bits. Their logits may differ by this share of the adapter's change.
TOLERANCE = 0.05
# transformers 5.27 fails to convert the zero points of compressed-tensors' experts.
NOT_IN_PEFT = ["experts-ct-asym", "experts-ct-6bit"]

# GPTQModel fails with fewer workers, and would compile its layers with a C++ compiler.
os.environ |= {"GPTQMODEL_CPU_WORKERS": "2", "TORCHDYNAMO_DISABLE": "1"}


def logits(model: torch.nn.Module) -> torch.Tensor:
    with torch.no_grad():
        return model.eval()(input_ids=torch.tensor([IDS]), use_cache=False).logits[0].float()


def distance(a: torch.Tensor, b: torch.Tensor) -> float:
    """Returns the median over tokens of the largest difference, because rounding sends a few tokens to other experts."""
    return (a - b).abs().amax(-1).median().item()


def train_and_merge(name: str, work: Path) -> torch.Tensor:
    """Leaves an adapter in `work`, and returns the logits of its merge."""
    base = FIXTURES / name / "model"
    recipe = json.loads((FIXTURES / name / "lora.json").read_text())["recipe"]
    recipe |= {"model_name_or_path": str(base), "dataset_name": str(FIXTURES / "rows.jsonl"), "learning_rate": 1e-2}
    if "-ct-" not in name and "target_parameters" in recipe:
        # GPTQModel has a module for each expert, and no parameter of all experts that PEFT could adapt.
        recipe["target_parameters"] = []
    work.mkdir(parents=True)
    (work / "recipe.json").write_text(json.dumps(recipe))
    fleetune("train", work / "recipe.json", "--out", work / "adapter")
    assert json.loads((work / "adapter/adapter_config.json").read_text())["base_model_name_or_path"] == str(base)
    fleetune("merge", work / "adapter", "--onto", "float32", "--out", work / "merged")
    return logits(AutoModelForCausalLM.from_pretrained(work / "merged"))


def check_llama_cpp(name: str, work: Path, expected: torch.Tensor) -> None:
    """Runs the exported merge, and the exported adapter on the exported base."""
    for source in (FIXTURES / name / "model", work / "adapter", work / "merged"):
        fleetune("export", source, "--out", work / f"{source.name}.gguf", "--type", "f32")
    with llama_server(work / "merged.gguf") as server:
        compare(f"{name}, merged", server, IDS, expected[-1])
    with llama_server(work / "model.gguf", "--lora", work / "adapter.gguf") as server:
        compare(f"{name}, base and adapter", server, IDS, expected[-1])


def load(name: str) -> PreTrainedModel:
    """Loads a checkpoint with its format's library."""
    base = FIXTURES / name / "model"
    if "-ct-" in name:
        config = transformers.CompressedTensorsConfig(dequantize=True)
        return AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32, quantization_config=config)
    backend = "awq_torch" if "-awq-" in name else "gptq_torch"
    if name.startswith("dense"):
        config = transformers.AutoConfig.from_pretrained(base)
        config.quantization_config["backend"] = {"awq_torch": "torch_awq", "gptq_torch": "torch"}[backend]
        return AutoModelForCausalLM.from_pretrained(base, config=config, dtype=torch.float16, device_map="cpu")
    # `from_pretrained` leaves out these formats' experts, and does not know which layers of a hybrid GPTQModel has left in 16 bits.
    from gptqmodel import GPTQModel

    return GPTQModel.load(str(base), device="cpu", backend=backend, dtype=torch.float16).model


def check_peft(name: str, work: Path, expected: torch.Tensor) -> None:
    base = load(name)
    moved = distance(logits(base), expected)
    difference = distance(logits(PeftModel.from_pretrained(base, work / "adapter")), expected)
    print(f"PEFT, {name}: logits differ by {difference:.1e}; the adapter moves them by {moved:.1e}")
    assert difference < TOLERANCE * moved, name


def main(work: Path, names: list[str]) -> None:
    transformers.logging.disable_progress_bar()
    expected = {name: train_and_merge(name, work / name) for name in names}
    for name in names:
        check_llama_cpp(name, work / name, expected[name])
    # GPTQModel replaces the classes of transformers' experts, so its checkpoints are last. It writes logs into the working directory.
    os.chdir(work)
    for name in sorted(set(names) - set(NOT_IN_PEFT), key=lambda name: ("-ct-" not in name, name)):
        check_peft(name, work / name, expected[name])


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), sys.argv[2:] or [path.parent.name for path in sorted(FIXTURES.glob("*/model"))])
