"""The models of the benchmark and their random adapters. Files are written on first use."""

import json
import os
import random
import struct
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

HOME = Path(os.environ.get("FLEETUNE_PEERS", Path.home() / ".cache/fleetune-peers"))
RANK = 16
# Adapters on disk, those with weights of their own, and those that llama.cpp gets too.
ADAPTERS, DISTINCT, SHARED = 1000, 16, 8


@dataclass(frozen=True)
class Base:
    """A Llama model, with the length of a run that suits its speed."""

    size: str
    layers: int
    hidden: int
    key_value: int
    intermediate: int
    answer_tokens: int
    # Requests that each client sends in a round.
    requests: int

    @property
    def name(self) -> str:
        return f"SmolLM2-{self.size}-Instruct"

    def linear_layers(self) -> dict[str, tuple[int, int]]:
        """Returns the inputs and outputs of each linear layer of a block."""
        return {
            "self_attn.q_proj": (self.hidden, self.hidden),
            "self_attn.k_proj": (self.hidden, self.key_value),
            "self_attn.v_proj": (self.hidden, self.key_value),
            "self_attn.o_proj": (self.hidden, self.hidden),
            "mlp.gate_proj": (self.hidden, self.intermediate),
            "mlp.up_proj": (self.hidden, self.intermediate),
            "mlp.down_proj": (self.intermediate, self.hidden),
        }

    def adapter_parameters(self) -> int:
        return self.layers * RANK * sum(map(sum, self.linear_layers().values()))


@dataclass(frozen=True)
class Model:
    """One GGUF file of a base."""

    base: Base
    quantization: str

    @property
    def name(self) -> str:
        return f"{self.base.size}-{self.quantization}"

    @property
    def gguf(self) -> Path:
        return HOME / f"gguf/{self.base.name}-{self.quantization}.gguf"

    @property
    def adapters(self) -> Path:
        """Returns the folder of PEFT folders."""
        return HOME / f"adapters/{self.base.size}/peft"

    def adapter_gguf(self, number: int) -> Path:
        return HOME / f"adapters/{self.base.size}/gguf/{adapter_name(number)}.gguf"


BASES = [Base("135M", 30, 576, 192, 1536, 64, 2), Base("1.7B", 24, 2048, 2048, 8192, 24, 1)]
MODELS = [Model(base, quantization) for base in BASES for quantization in ("Q8_0", "Q4_K_M")]


def adapter_name(number: int) -> str:
    return f"a{number:03}"


def random_f32(rng: random.Random, count: int, high_byte: int) -> bytearray:
    """Returns numbers of either sign that bf16 and f16 hold exactly. `high_byte` 0x3C gives 1/128 ≤ |x| < 1/32,
    and each step up four times that.
    """
    data = bytearray(4 * count)
    data[2::4] = rng.randbytes(count)
    data[3::4] = rng.randbytes(count).translate(bytes(high_byte | sign & 0x80 for sign in range(256)))
    return data


def write_weights(path: Path, base: Base, seed: int) -> None:
    """Writes a LoRA of all linear layers as safetensors. It is large enough to change the first tokens."""
    rng, header, data = random.Random(seed), {}, bytearray()
    for layer in range(base.layers):
        for module, (inputs, outputs) in base.linear_layers().items():
            for matrix, shape, high_byte in (("A", (RANK, inputs), 0x3C), ("B", (outputs, RANK), 0x3D)):
                begin = len(data)
                data += random_f32(rng, shape[0] * shape[1], high_byte)
                name = f"base_model.model.model.layers.{layer}.{module}.lora_{matrix}.weight"
                header[name] = {"dtype": "F32", "shape": shape, "data_offsets": (begin, len(data))}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    path.write_bytes(struct.pack("<Q", len(text)) + text + data)


def write_adapter(model: Model, number: int) -> None:
    """Writes a PEFT folder, whose configuration comes last and marks it as whole."""
    folder, file = model.adapters / adapter_name(number), "adapter_model.safetensors"
    if (folder / "adapter_config.json").exists():
        return
    folder.mkdir(parents=True, exist_ok=True)
    (folder / file).unlink(missing_ok=True)
    if number < DISTINCT:
        write_weights(folder / file, model.base, number)
    else:
        os.link(model.adapters / adapter_name(number % DISTINCT) / file, folder / file)
    config = {
        "peft_type": "LORA",
        "task_type": "CAUSAL_LM",
        "base_model_name_or_path": f"HuggingFaceTB/{model.base.name}",
        "r": RANK,
        # Adapters that share a file still differ, so that no server can take one for another.
        "lora_alpha": 2 * RANK + number // DISTINCT / 64,
        "target_modules": [module.split(".")[1] for module in model.base.linear_layers()],
    }
    (folder / "adapter_config.json").write_text(json.dumps(config))


def export(fleetune: Path, target: Path, *arguments: str | Path) -> None:
    if not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        subprocess.run([fleetune, "export", *arguments, "--out", target], check=True, stdout=sys.stderr)


def prepare(model: Model, fleetune: Path) -> None:
    """Writes the files that are missing. The base comes from the Hugging Face hub."""
    export(fleetune, model.gguf, f"HuggingFaceTB/{model.base.name}", "--type", model.quantization.lower())
    for number in range(ADAPTERS):
        write_adapter(model, number)
    for number in range(SHARED):
        source = model.adapters / adapter_name(number)
        export(fleetune, model.adapter_gguf(number), source, "--base", model.gguf, "--type", "f16")
