"""Compares exports in llama.cpp with their sources in transformers and PEFT."""

from pathlib import Path
from typing import Any

import torch
import vocabularies
from programs import Server, fleetune, llama_server
from safetensors.torch import load_file
from transformers import AutoModelForCausalLM

MODELS = Path(__file__).parent.parent / "fixtures/models"
TOLERANCE = 1e-4
# llama.cpp takes GELU from a table of f16.
TOLERANCE_GELU = 1e-2
WITH_GELU = ["gemma", "gpt2", "gptneox", "phi2"]
IDS = [7 + 37 * i % 500 for i in range(24)]
SIX_BLOCKS = {"num_hidden_layers": 6, "layer_types": ["sliding_attention"] * 5 + ["full_attention"]}
YARN = {"rope_type": "yarn", "rope_theta": 10000.0, "factor": 4.0, "original_max_position_embeddings": 64}

# Fixture, kind of tokenizer, and the keys that make it a model that GGUF can describe.
FAMILIES: list[tuple[str, str, dict[str, object]]] = [
    ("tiny-llama", "llama-spm", {}),
    ("tiny-llama-tied", "gpt-2", {"attention_bias": True, "mlp_bias": True}),
    ("tiny-llama3rope", "llama-bpe", {}),
    ("tiny-mistral", "tekken", {"sliding_window": None}),
    ("tiny-qwen2", "qwen2", {}),
    ("tiny-qwen3", "qwen2", {}),
    ("tiny-qwen3", "gpt-4o", {"rope_parameters": {**YARN, "attention_factor": 1.3}}),
    ("tiny-gemma", "gemma", {}),
    ("tiny-gemma2", "gemma", {"query_pre_attn_scalar": "head_dim"}),
    ("tiny-gemma3-scaled", "gemma", {"query_pre_attn_scalar": "head_dim", **SIX_BLOCKS}),
    ("tiny-phi3", "phi-3", {}),
    ("tiny-phi3-long", "gpt-4o", {}),
]
ADAPTERS = ["lora", "rslora", "patterns", "embedding", "head", "some_blocks"]


def log_probabilities(server: Server, ids: list[int], count: int, **request: object) -> Any:
    """Returns the `count` most likely tokens after `ids`."""
    answer = server.post("/completion", prompt=ids, n_predict=1, n_probs=count, cache_prompt=False, grammar='root ::= "a"', **request)
    return answer["completion_probabilities"][0]["top_logprobs"]


def compare(name: str, server: Server, ids: list[int], logits: torch.Tensor, **request: object) -> None:
    """Checks the log-probabilities of the token after `ids`."""
    found = log_probabilities(server, ids, len(logits), **request)
    assert len(found) == len(logits), name
    expected = logits.log_softmax(-1).tolist()
    difference = max(abs(token["logprob"] - expected[token["id"]]) for token in found)
    tolerance = TOLERANCE_GELU if any(it in name for it in WITH_GELU) else TOLERANCE
    print(f"llama.cpp, {name}: largest difference of a log-probability {difference:.1e} (allowed {tolerance:.0e})")
    assert difference <= tolerance, name


def save(fixture: str, keys: dict[str, object], folder: Path) -> torch.Tensor:
    """Saves a fixture with other keys and a vocabulary of the tokenizers' size. Returns its logits after IDS."""
    torch.manual_seed(0)
    if "query_pre_attn_scalar" in keys:
        keys = {**keys, "query_pre_attn_scalar": AutoModelForCausalLM.from_pretrained(MODELS / fixture).config.head_dim}
    model = AutoModelForCausalLM.from_pretrained(MODELS / fixture, dtype=torch.float32, attn_implementation="eager", **keys)
    model.resize_token_embeddings(vocabularies.SIZE, mean_resizing=False)
    with torch.no_grad():
        for parameter in model.parameters():
            parameter += 0.05 * torch.randn_like(parameter)
        model.save_pretrained(folder)
        return model(torch.tensor([IDS])).logits[0, -1]


def check_families(work: Path) -> None:
    for fixture, kind, keys in FAMILIES:
        # llama.cpp reads the name of a model, so that of Phi-3's own tokenizer must not help.
        folder = work / ("merged" if kind == "phi-3" else f"{fixture}-{kind}")
        logits = save(fixture, keys, folder)
        tokenizer = vocabularies.write(kind, folder, begins_with_bos=kind not in ["gpt-2", "qwen2", "gpt-4o"])
        file = folder / "model.gguf"
        assert fleetune("export", folder, "--out", file, "--type", "f32")["warnings"] == [], fixture
        if kind in ["gpt-4o", "tekken"]:
            # Fleetune reads these too.
            fleetune("export", file, "--out", folder / "again.gguf", "--type", "f32")
            file = folder / "again.gguf"
        with llama_server(file) as server:
            for text in [*vocabularies.TEXTS, "<|user|>\n mates<|end|>\n<|assistant|>\n"]:
                found = server.post("/tokenize", content=text, add_special=True)["tokens"]
                assert found == tokenizer.encode(text).ids, f"{fixture}, {kind}: {text!r} is {found}"
            compare(f"{fixture} with {kind}", server, IDS, logits)


def check_adapters(peft: Path, work: Path) -> None:
    """Checks adapters that `make_in_peft.py` wrote to `peft`."""
    base = work / "base.gguf"
    fleetune("export", MODELS / "tiny-llama", "--out", base, "--type", "f32")
    for kind in ADAPTERS:
        fleetune("export", peft / kind / "adapter", "--base", MODELS / "tiny-llama", "--out", work / f"{kind}.gguf", "--type", "f32")
    with llama_server(base, "--lora", ",".join(str(work / f"{kind}.gguf") for kind in ADAPTERS)) as server:
        for index, kind in enumerate(ADAPTERS):
            expected = load_file(peft / kind / "logits.safetensors")
            compare(f"adapter {kind}", server, expected["input_ids"].tolist(), expected["logits"][-1], lora=[{"id": index, "scale": 1}])
