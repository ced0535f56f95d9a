"""The models and the tasks of default-sweep. Rows are seeded draws of invented words, each of which is one token."""

import json
import random
import shutil
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

from program import Json
from shapes import (
    AWQ,
    QWEN3_32B,
    SHAPES,
    Shape,
    SparseTensors,
    Weights,
    tokenizer,
    write_model,
)

MODELS = {"llama-8b": SHAPES["llama-8b"], "llama-8b-awq": SHAPES["llama-8b-awq"], "qwen3-32b": QWEN3_32B}
DESKTOPS_GB = (16, 32)
SYLLABLES = [consonant + vowel for consonant, vowel in product("bdfgklmnprstvz", "aeiou")]
WORDS = ["".join(pair) for pair in product(SYLLABLES, repeat=2)]
CLASSES = ["billing", "delivery", "login", "refund", "repair", "other"]
# Words of the prompts that the program and the template add.
KNOWN_WORDS = [*CLASSES, "system", "user", "assistant"]
TEMPLATE = (
    "{% for message in messages %}<start>{{ message.role }}\n{{ message.content }}<end>{% endfor %}"
    "{% if add_generation_prompt %}<start>assistant\n{% endif %}"
)
# What it adds to a question and its answer.
TEMPLATE_TOKENS = 8
# Tokens at each tenth of 999 rows of Alpaca, at 4.7 characters a token. The last but one is at 95 %.
QUESTION_TOKENS = [3, 9, 10, 11, 13, 14, 16, 19, 23, 29, 40, 170]
ANSWER_TOKENS = [1, 9, 16, 31, 56, 99, 148, 227, 295, 368, 416, 600]
# The RL guide's cli/assets/example/json.yaml in 4 bits, with the default length of completions, one epoch and the sweep of `init` for eight cards.
# Its own reward would score all random completions alike.
GRPO_RECIPE: Json = {
    "task": "grpo", "rewards": [{"expression": "completion_ids | sum"}], "num_generations": 8, "per_device_train_batch_size": 32,
    "max_prompt_length": 64, "max_completion_length": 512, "r": 16, "lora_alpha": 32, "load_in_4bit": True,
    "bnb_4bit_use_double_quant": True, "learning_rate": 3e-4, "lr_scheduler_type": "constant", "num_train_epochs": 1,
    "test_split_size": 50, "split_seed": 42, "num_generations_eval": 2, "eval_on_start": True,
    "sweep": {
        "strategy": "random", "stratified": True, "max_trials": 8,
        "parameters": {"learning_rate": {"min": 3e-5, "max": 3e-3, "distribution": "log_uniform"}},
    },
}


def text(draws: random.Random, tokens: int) -> str:
    return " ".join(draws.choices(WORDS, k=tokens))


def like_alpaca(draws: random.Random, quantiles: list[int]) -> str:
    """Returns a text whose length is drawn from these quantiles."""
    tenth = draws.randrange(10)
    part = tenth if tenth < 9 else tenth + draws.randrange(2)
    return text(draws, draws.randint(quantiles[part], quantiles[part + 1]))


def labelled(draws: random.Random) -> Json:
    return {"text": text(draws, draws.randint(20, 120)), "label": draws.choice(CLASSES)}


def answered(draws: random.Random) -> Json:
    return {"question": like_alpaca(draws, QUESTION_TOKENS), "answer": like_alpaca(draws, ANSWER_TOKENS)}


def summarised(draws: random.Random) -> Json:
    return {"article": text(draws, draws.randint(720, 880)), "summary": text(draws, draws.randint(50, 110))}


def compared(draws: random.Random) -> Json:
    prompt, chosen, rejected = (text(draws, draws.randint(*tokens)) for tokens in ((30, 330), (50, 680), (50, 680)))
    return {
        "prompt": [{"role": "user", "content": prompt}],
        "chosen": [{"role": "assistant", "content": chosen}],
        "rejected": [{"role": "assistant", "content": rejected}],
    }


def long_summarised(draws: random.Random) -> Json:
    return {"article": text(draws, draws.randint(29_000, 30_400)), "summary": text(draws, draws.randint(200, 400))}


def prompted(draws: random.Random) -> Json:
    """Returns a prompt that fits the guide's recipe. The answer only gives the length of completions."""
    return {"prompt": [{"role": "user", "content": text(draws, draws.randint(10, 50))}], "answer": like_alpaca(draws, ANSWER_TOKENS)}


def text_of(cell: str | list[Json]) -> str:
    return cell if isinstance(cell, str) else cell[0]["content"]


@dataclass(frozen=True)
class Task:
    # Names the files of the rows, and seeds them without an ending such as `-awq`.
    name: str
    row: Callable[[random.Random], Json]
    # The column that a generated answer is compared with.
    reference: str | None
    model: str = "llama-8b"
    # Of the sweep. The test has a tenth as many.
    row_count: int = 1000
    # The share of its steps after which a run pauses. It is before the first evaluation, if there are at most 25.
    pause_at: float = 0.035
    # Whether it trains with GRPO_RECIPE, and not with that of `init`.
    is_grpo: bool = False
    # The memory of each card's machine. With `None`, it has plenty.
    desktop_gb: int | None = None
    # Whether the user adds `int8_matmul: true` to the recipe of `init`.
    has_int8: bool = False
    # Whether it runs on five cards whose agents have `--share`, and not on all eight.
    is_pooled: bool = False

    @property
    def title(self) -> str:
        if self.is_pooled:
            return f"{self.name}, five cards"
        return f"{self.name}, {self.desktop_gb} GB" if self.desktop_gb else self.name

    @property
    def plain_name(self) -> str:
        """The task of which this one is a variant, with the same rows."""
        return self.name.removesuffix("-awq").removesuffix("-int8")

    @property
    def test_count(self) -> int:
        return self.row_count // 10

    @property
    def shape(self) -> Shape:
        return MODELS[self.model]

    @property
    def is_packed(self) -> bool:
        """Whether the user has the base in 4 bits, so that no agent quantises it."""
        return self.shape.quantization_config == AWQ

    def rows(self) -> list[Json]:
        """Returns the rows of the sweep, followed by those of the test."""
        draws = random.Random(self.plain_name)
        return [self.row(draws) for _ in range(self.row_count + self.test_count)]

    def row_lengths(self) -> list[int]:
        """Returns the tokens of the sweep's rows. A pair's prompt counts once."""
        return [sum(len(text_of(cell).split()) for cell in row.values()) + TEMPLATE_TOKENS for row in self.rows()[: self.row_count]]

    def rows_shortened(self, recipe: Json) -> int:
        """Returns the number of rows whose prompts a recipe shortens. A trainer counts none of them as cut."""
        most = recipe.get("shorten_prompts_to")
        return 0 if most is None else sum(length > most for length in self.row_lengths())

    def answer_lengths(self, count: int, most: int, seed: int = 0) -> list[int]:
        """Returns the tokens of so many answers with their ends, at even quantiles of the references and in a seeded order."""
        rows = self.rows()
        lengths = sorted(len(row[self.reference].split()) + 1 for row in rows) if self.reference else [most]
        chosen = [min(most, lengths[(2 * index + 1) * len(lengths) // (2 * count)]) for index in range(count)]
        random.Random(seed).shuffle(chosen)
        return chosen


LARGE_TASKS = [
    Task("32b-answers", answered, "answer", model="qwen3-32b"),
    Task("long-rows", long_summarised, "summary", row_count=40, pause_at=0.05),
    Task("grpo", prompted, "answer", pause_at=0.011, is_grpo=True),
]
PLAIN_TASKS = [
    Task("labels", labelled, "label"),
    Task("short-answers", answered, "answer"),
    Task("summaries", summarised, "summary"),
    Task("pairs", compared, None),
]
TASKS = [
    *PLAIN_TASKS,
    Task("labels-awq", labelled, "label", model="llama-8b-awq"),
    Task("summaries-int8", summarised, "summary", has_int8=True),
    *(replace(task, desktop_gb=gb) for task in LARGE_TASKS for gb in DESKTOPS_GB),
    *(replace(task, is_pooled=True) for task in PLAIN_TASKS),
]


@dataclass(frozen=True)
class Inputs:
    """The rows of a task and three forms of its model, in a folder that tasks share."""

    folder: Path
    task: Task

    @property
    def base(self) -> Path:
        """The weights as a user has them: in 16 bits, unless the task is packed."""
        return self.folder / self.task.model

    @property
    def quantised(self) -> Path:
        """The weights in 4 bits, as an agent keeps them, with an adapter in `adapters/tuned`."""
        return self.folder / f"{self.task.model}-4bit"

    @property
    def outline(self) -> Path:
        """Hardly any weights, so that a fleet can place a job without moving 16 GB."""
        return self.folder / f"{self.task.model}-outline"

    @property
    def data(self) -> Path:
        return self.folder / f"{self.task.name}.jsonl"

    @property
    def test_data(self) -> Path:
        return self.folder / f"{self.task.name}-test.jsonl"

    def write(self) -> None:
        whole = self.task.shape if self.task.is_packed else replace(self.task.shape, quantization_config=None)
        for shape, folder in ((whole, self.base), (whole, self.outline), (self.task.shape, self.quantised)):
            shutil.rmtree(folder, ignore_errors=True)
            write_model(shape, folder)
            (folder / "tokenizer.json").write_text(json.dumps(word_tokenizer()))
            (folder / "tokenizer_config.json").write_text(json.dumps({"eos_token": "<end>", "chat_template": TEMPLATE}))
        for folder in (self.base, self.outline):
            shutil.rmtree(folder / "adapters")
        Weights(whole).base.write(self.base / "model.safetensors", {})
        norm = SparseTensors()
        norm.add("model.norm.weight", whole.hidden_size)
        norm.write(self.outline / "model.safetensors", {})
        lines = [json.dumps(row) + "\n" for row in self.task.rows()]
        self.data.write_text("".join(lines[: self.task.row_count]))
        self.test_data.write_text("".join(lines[self.task.row_count :]))


def word_tokenizer() -> Json:
    """Returns a tokenizer that gives each word of the rows a token, and other text one for each byte."""
    words = [prefix + word for prefix in ("Ġ", "") for word in dict.fromkeys(WORDS + KNOWN_WORDS)]
    # The model has more tokens, but a dev build would take seconds to read them.
    found = tokenizer(0)
    tokens = [*found["model"]["vocab"], *words]
    found["model"] |= {"vocab": {token: index for index, token in enumerate(tokens)}, "ignore_merges": True}
    flags = {"single_word": False, "lstrip": False, "rstrip": False, "normalized": False, "special": True}
    return found | {"added_tokens": [{"id": index, "content": token} | flags for index, token in enumerate(tokens[:3])]}
