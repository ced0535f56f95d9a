"""The steps and passes that the benchmark counts."""

import json
import os
import random
import re
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from program import Json, OutOfMemory, Program
from record import Event, Record, full_passes, second_step
from shapes import NF4, RANK, SHAPES, Shape


class Span(NamedTuple):
    """The events of `repeats` steps or passes, each of which handles `tokens`."""

    title: str
    tokens: int
    events: list[Event]
    repeats: int = 1
    # What the program has chosen for the GPU's memory.
    setup: str = ""
    # What a training has printed to stderr.
    log: str = ""

    def without_host_time(self) -> "Span":
        return self._replace(events=[event for event in self.events if event.kind != "host"])


class Recording(NamedTuple):
    spans: list[Span]
    # A smaller GPU that has so much free memory gets the same calls.
    needed_bytes: int


class Stage(NamedTuple):
    """What a workload runs on."""

    program: Program
    record: Record
    free_bytes: int
    shape: Shape
    model: Path
    # The model that must fit. It is another one only if `model` is a part of it.
    whole: Path


def token_ids(count: int) -> list[int]:
    return random.choices(range(300, 999), k=count)


@dataclass
class Workload:
    name: str
    model: str

    def titles(self) -> list[str]:
        return [self.name]

    def run(self, stage: Stage, titles: list[str]) -> Recording:
        """Raises OutOfMemory if the work does not fit."""
        raise NotImplementedError


TWO_STEPS: Json = {"r": RANK, "target_modules": "all-linear", "max_steps": 2, "save_steps": 0, "allow_imprecise_gradient": True}
FOUR_BITS = {key: NF4[key] for key in ("load_in_4bit", "bnb_4bit_quant_type", "bnb_4bit_use_double_quant")}


def train(stage: Stage, title: str, rows: list[Json], recipe: Json, batches: tuple[int, ...], length: int) -> Recording:
    """Trains with the first of `batches` whose estimate fits, as the self-test does. Each of its rows has `length` tokens."""
    program, recipe = stage.program, TWO_STEPS | recipe
    if stage.shape.has_nf4_experts:
        recipe |= FOUR_BITS
    for batch in batches:
        recipe["per_device_train_batch_size"] = batch
        least = program.estimate(stage.whole, rows, recipe)
        if least <= stage.free_bytes:
            break
    else:
        raise OutOfMemory(f"needs {least / 2**30:.2f} GiB, and {stage.free_bytes / 2**30:.2f} GiB of the GPU are free")
    path = program.write_recipe(stage.model, rows, recipe)
    output, log = program.outputs("train", path, "--out", path.parent / "run", "--device", "cuda", "--output", "json", "--verbose")
    plan = re.search(r"gradient_checkpointing: (.*?), (?:chosen automatically|by an estimate)", log)
    count = batch * recipe.get("gradient_accumulation_steps", 1)
    # The plan of `auto` does not say that it offloads.
    offloading = ", offloaded" * ("activation_offloading: locks" in log)
    setup = f"{count} × {length:,}; {plan[1] if plan else recipe.get('gradient_checkpointing', 'default')}{offloading}"
    planned = sum(json.loads(output)["summary"]["estimate"].values())
    return Recording([Span(title, count * length, second_step(stage.record.read()), setup=setup, log=log)], max(least, planned))


@dataclass
class Training(Workload):
    batches: tuple[int, ...] = (2, 1)
    length: int = 2048
    keys: Json = field(default_factory=dict)

    def run(self, stage: Stage, titles: list[str]) -> Recording:
        rows = [dict.fromkeys(["input_ids", "labels"], token_ids(self.length)) for _ in range(32)]
        # A part of a model would fit without recomputing its blocks, where the whole does not.
        recipe = {"max_length": self.length, "gradient_checkpointing": "auto" if stage.whole == stage.model else "block"}
        return train(stage, self.name, rows, recipe | self.keys, self.batches, self.length)


class Grpo(Workload):
    def run(self, stage: Stage, titles: list[str]) -> Recording:
        prompts, answers, length = 8, 8, 256
        rows = [{"prompt": "".join(random.choices("abcdefgh", k=128))} for _ in range(32)]
        return train(stage, self.name, rows, {
            "task": "grpo", "rewards": [{"expression": "completion_ids | sum"}], "num_generations": answers,
            "gradient_accumulation_steps": prompts, "max_prompt_length": 160, "max_completion_length": length,
        }, (answers,), length)


# Answers at a time, and fields of the request.
PASSES: dict[str, tuple[int, Json]] = {
    "x1": (1, {}),
    "x1-base": (1, {"model": "base"}),
    "x8": (8, {}),
    "x64": (64, {}),
    "x64-greedy": (64, {"temperature": 0}),
    "x64-top-p": (64, {"top_p": 0.9}),
    "x64-filters": (64, {"top_k": 20, "top_p": 0.8, "repetition_penalty": 1.1}),
}
# Tokens, and the model that reads them.
PROMPTS = {"prompt-4096": (4096, "tuned"), "prompt-32768-base": (32768, "base")}
# The KV cache that 64 answers fill.
CACHE_TOKENS = 64 * 160
ADAPTER_BYTES = 256 << 20
# What estimates leave to the driver, as in shared/basics/src/buffers.rs.
RUNTIME_BYTES = 640 << 20
# The most by which a server's estimate exceeds what it allocates.
UNALLOCATED_BYTES = RUNTIME_BYTES + ADAPTER_BYTES


@dataclass
class Serving(Workload):
    requests: tuple[str, ...] = ("x1", "x1-base", "x8", "x64", "prompt-4096")
    context: int = 4200

    def titles(self) -> list[str]:
        return [f"{self.name}/{request}" for request in self.requests]

    def run(self, stage: Stage, titles: list[str]) -> Recording:
        limits = [
            f"--max-model-len={self.context}", f"--kv-cache-tokens={max(self.context, CACHE_TOKENS)}", "--max-num-seqs=64",
            f"--adapter-memory={ADAPTER_BYTES >> 20}MiB",
        ]
        usage = Path(tempfile.mkdtemp(dir=stage.program.home))
        program = stage.program.using(FLEETUNE_STAND_IN_USAGE_DIR=usage)
        if stage.whole != stage.model:
            storage = ["--quantization=nf4"] if stage.shape.has_nf4_experts else []
            with program.using(FLEETUNE_RECORD_LOG=os.devnull).serve(stage.whole, *limits, *storage):
                pass
        with program.serve(stage.model, "--adapters", stage.model / "adapters", *limits) as complete:
            complete({"model": "tuned", "prompt": token_ids(1), "max_tokens": 1})  # Loads the adapter.
            spans = [ask(complete, stage.record, title) for title in titles]
        return Recording(spans, max(int(path.read_text()) for path in usage.iterdir()) + UNALLOCATED_BYTES)


def ask(complete: Callable[[Json], object], record: Record, title: str) -> Span:
    """Sends the request that ends a title."""
    record.read()
    request = title.rpartition("/")[2]
    if request in PROMPTS:
        length, name = PROMPTS[request]
        complete({"model": name, "prompt": token_ids(length), "max_tokens": 1})
        return Span(title, length, record.read()[1:])  # The first event is the time since the last request.
    answers, fields = PASSES[request]
    prompts = [token_ids(112) for _ in range(answers)]
    complete({"model": "tuned", "prompt": prompts, "max_tokens": 16 + answers // 4, "ignore_eos": True} | fields)
    return Span(title, answers, *full_passes(record.read(), answers))


WORKLOADS = [
    *(Training(f"train/{model}", model) for model in SHAPES),
    *(Training(f"train/{model}/int8", model, keys={"int8_matmul": True}) for model in ("llama-8b", "qwen-0.5b")),
    Training("train/llama-8b/one-row", "llama-8b", (1,)),
    Training("train/llama-8b/short", "llama-8b", (2,), length=200),
    Training("train/llama-8b-awq/one-row", "llama-8b-awq", (1,)),
    Training("train/llama-8b-awq/short", "llama-8b-awq", (2,), length=200),
    Training("train/llama-8b/offloaded", "llama-8b", (1,), length=16384, keys={"activation_offloading": True}),
    Grpo("grpo/qwen-0.5b", "qwen-0.5b"),
    *(Serving(f"serve/{model}", model, (*PASSES, "prompt-4096")) for model in ("llama-8b", "qwen-0.5b")),
    *(Serving(f"serve/{model}", model, ("prompt-32768-base",), context=33000) for model in ("llama-8b", "qwen-0.5b")),
    *(Serving(f"serve/{model}", model) for model in ("qwen3.5-4b", "gpt-oss-20b", "qwen3-30b")),
]
