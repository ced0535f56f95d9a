"""CPU time of the work that no program could avoid for an input, measured with other libraries."""

import csv
import hashlib
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

# Side of the square matrices that measure the rate of products.
SIDE = 2048


def timed(work: Callable[[], object]) -> float:
    begun = time.process_time()
    work()
    return time.process_time() - begun


def hashing(file: Path) -> float:
    """Reads and hashes a file once."""
    with file.open("rb") as opened:
        return timed(lambda: hashlib.file_digest(opened, "sha256"))


def tokens_of(table: Path, model: Path) -> int:
    # `time-all --check` runs without these libraries.
    from tokenizers import Tokenizer  # type: ignore[import-not-found]

    with table.open(newline="") as file:
        texts = [" ".join(row) for row in csv.reader(file)]
    return sum(map(len, Tokenizer.from_file(str(model / "tokenizer.json")).encode_batch_fast(texts)))


def tokenising(table: Path) -> float:
    """Tokenises the cells of a table once with `tokenizers`, without any template."""
    return timed(lambda: tokens_of(table, table.parent / "model"))


def forward_pass(table: Path) -> float:
    """Multiplies each token of a table by the layers of the model `small`, and each row by its head, at NumPy's rate."""
    import numpy as np

    model = table.parent / "small"
    config: dict[str, Any] = json.loads((model / "config.json").read_text())
    head = config["vocab_size"] * config["hidden_size"]
    layers = (model / "model.safetensors").stat().st_size // 2 - head
    products = layers * tokens_of(table, model) + head * len(table.read_text().splitlines())
    matrix = np.ones((SIDE, SIDE), np.float32)
    return float(products * min(timed(lambda: matrix @ matrix) for _ in range(3)) / SIDE**3)
