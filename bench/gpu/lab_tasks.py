"""The model and the four tasks of default-sweep. Rows are seeded draws of invented words, each of which is one token."""

import json
import random
import shutil
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

from program import Json
from shapes import SHAPES, SparseTensors, Weights, tokenizer, write_model

ROWS, TEST_ROWS = 1000, 100
QUANTISED = SHAPES["llama-8b"]
SYLLABLES = [consonant + vowel for consonant, vowel in product("bdfgklmnprstvz", "aeiou")]
WORDS = ["".join(pair) for pair in product(SYLLABLES, repeat=2)]
CLASSES = ["billing", "delivery", "login", "refund", "repair", "other"]
# Words of the prompts that the program and the template add.
KNOWN_WORDS = [*CLASSES, "system", "user", "assistant"]
TEMPLATE = (
    "{% for message in messages %}<start>{{ message.role }}\n{{ message.content }}<end>{% endfor %}"
    "{% if add_generation_prompt %}<start>assistant\n{% endif %}"
)
# Tokens at each tenth of 999 rows of Alpaca, at 4.7 characters a token. The last but one is at 95 %.
QUESTION_TOKENS = [3, 9, 10, 11, 13, 14, 16, 19, 23, 29, 40, 170]
ANSWER_TOKENS = [1, 9, 16, 31, 56, 99, 148, 227, 295, 368, 416, 600]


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


@dataclass(frozen=True)
class Task:
    name: str
    row: Callable[[random.Random], Json]
    # The column that a generated answer is compared with.
    reference: str | None

    def rows(self) -> list[Json]:
        """Returns the rows of the sweep, followed by those of the test."""
        draws = random.Random(self.name)
        return [self.row(draws) for _ in range(ROWS + TEST_ROWS)]

    def answer_lengths(self, count: int, most: int) -> list[int]:
        """Returns the tokens of so many answers with their ends, at even quantiles of the references and in a fixed order."""
        rows = self.rows()
        lengths = sorted(len(row[self.reference].split()) + 1 for row in rows) if self.reference else [most]
        chosen = [min(most, lengths[(2 * index + 1) * len(lengths) // (2 * count)]) for index in range(count)]
        random.Random(0).shuffle(chosen)
        return chosen


TASKS = [
    Task("labels", labelled, "label"),
    Task("short-answers", answered, "answer"),
    Task("summaries", summarised, "summary"),
    Task("pairs", compared, None),
]


@dataclass(frozen=True)
class Inputs:
    """A folder with the rows, and with three forms of the model."""

    folder: Path

    @property
    def base(self) -> Path:
        """The weights in 16 bits, as a user has them."""
        return self.folder / "llama-8b"

    @property
    def quantised(self) -> Path:
        """The weights in NF4, as an agent keeps them, with an adapter in `adapters/tuned`."""
        return self.folder / "llama-8b-nf4"

    @property
    def outline(self) -> Path:
        """Hardly any weights, so that a fleet can place a job without moving 16 GB."""
        return self.folder / "llama-8b-outline"

    def data(self, task: Task) -> Path:
        return self.folder / f"{task.name}.jsonl"

    def test_data(self, task: Task) -> Path:
        return self.folder / f"{task.name}-test.jsonl"

    def write(self) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)
        whole = replace(QUANTISED, quantization_config=None)
        for shape, folder in ((whole, self.base), (whole, self.outline), (QUANTISED, self.quantised)):
            write_model(shape, folder)
            (folder / "tokenizer.json").write_text(json.dumps(word_tokenizer()))
            (folder / "tokenizer_config.json").write_text(json.dumps({"eos_token": "<end>", "chat_template": TEMPLATE}))
        for folder in (self.base, self.outline):
            shutil.rmtree(folder / "adapters")
        Weights(whole).base.write(self.base / "model.safetensors", {})
        norm = SparseTensors()
        norm.add("model.norm.weight", whole.hidden_size)
        norm.write(self.outline / "model.safetensors", {})
        for task in TASKS:
            lines = [json.dumps(row) + "\n" for row in task.rows()]
            self.data(task).write_text("".join(lines[:ROWS]))
            self.test_data(task).write_text("".join(lines[ROWS:]))


def word_tokenizer() -> Json:
    """Returns a tokenizer that gives each word of the rows a token, and other text one for each byte."""
    words = [prefix + word for prefix in ("Ġ", "") for word in dict.fromkeys(WORDS + KNOWN_WORDS)]
    # The model has more tokens, but a dev build would take seconds to read them.
    found = tokenizer(0)
    tokens = [*found["model"]["vocab"], *words]
    found["model"] |= {"vocab": {token: index for index, token in enumerate(tokens)}, "ignore_merges": True}
    flags = {"single_word": False, "lstrip": False, "rstrip": False, "normalized": False, "special": True}
    return found | {"added_tokens": [{"id": index, "content": token} | flags for index, token in enumerate(tokens[:3])]}
