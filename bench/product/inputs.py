"""Inputs of the benchmark in a usual size and in ten times that: rows from WordNet, and a model."""

import csv
import json
import random
import shutil
import struct
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parent.parent / "outcomes"))
import corpora

Json = dict[str, Any]

ROWS, TEST_ROWS, LAYERS, JOBS = 2_000, 20, 3, 1_000
# WordNet's files of nouns that become classes.
CLASSES = {"04": "act", "05": "animal", "06": "artifact", "10": "communication", "15": "location", "18": "person", "20": "plant"}
TEMPLATE_KEYS = ("prompt_template", "completion_template", "shorten_prompts_to")


def nouns() -> list[tuple[str, str, str]]:
    """Returns words with their definitions and classes, in a random order."""
    found = {}
    for line in corpora.lines(corpora.install() / "wordnet/data.noun"):
        fields, _, gloss = line.partition(" | ")
        if gloss and (kind := CLASSES.get(fields.split()[1])):
            found[gloss] = (fields.split()[4].replace("_", " "), gloss, kind)
    return random.Random(0).sample(list(found.values()), len(found))


def write_table(path: Path, columns: list[str], rows: Iterable[Iterable[str]]) -> None:
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([columns, *rows])


def write_rows(folder: Path, size: int) -> None:
    """Writes labels, short answers and pairs, and a test set of labels."""
    found = nouns()
    rows, test = found[: ROWS * size], found[-TEST_ROWS * size :]
    for name, chosen in ("labels.csv", rows), ("test.csv", test), ("few.csv", rows[:100]), ("fixed.csv", test[-4:]):
        write_table(folder / name, ["text", "label"], ((gloss, kind) for _, gloss, kind in chosen))
    write_table(folder / "answers.csv", ["question", "answer"], ((f"What is the word for {gloss}?", word) for word, gloss, _ in rows))
    pairs = ((f"Define {word}.", gloss, other) for (word, gloss, _), (_, other, _) in zip(rows, reversed(found), strict=False))
    write_table(folder / "pairs.csv", ["instruction", "chosen", "rejected"], pairs)


def write_model(source: Path, folder: Path, layers: int) -> None:
    """Copies the first layers of a model."""
    folder.mkdir()
    for path in source.glob("*.json"):
        shutil.copyfile(path, folder / path.name)
    config = json.loads((source / "config.json").read_text())
    (folder / "config.json").write_text(json.dumps(config | {"num_hidden_layers": layers}))
    whole = (source / "model.safetensors").read_bytes()
    start = 8 + struct.unpack_from("<Q", whole)[0]
    header: Json = {}
    data = bytearray()
    for name, tensor in json.loads(whole[8:start]).items():
        if name != "__metadata__" and (".layers." not in name or int(name.split(".")[2]) < layers):
            begin, end = tensor["data_offsets"]
            header[name] = tensor | {"data_offsets": [len(data), len(data) + end - begin]}
            data += whole[start + begin : start + end]
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    (folder / "model.safetensors").write_bytes(struct.pack("<Q", len(text)) + text + data)


def write_recipes(folder: Path) -> None:
    """Writes the files that `init` does not."""
    short: Json = {"model_name_or_path": "model", "dataset_name": "few.csv", "max_steps": 2, "per_device_train_batch_size": 2}
    short |= {"prompt_template": "Classify: {{ text }}", "completion_template": "{{ label }}", "max_length": 128, "test_split_size": 4}
    rates = {"learning_rate": {"min": 1e-5, "max": 1e-3}}
    files: dict[str, Json] = {
        "short.json": short,
        "stored.json": short | {"model_name_or_path": "tiny", "max_steps": 100, "eval_steps": 10, "per_device_train_batch_size": 1},
        "small-sweep.json": short | {"name": "small", "sweep": {"parameters": {"learning_rate": [1e-4, 1e-3]}}},
        "large-sweep.json": short | {"sweep": {"strategy": "random", "max_trials": JOBS, "parameters": rates}},
        "pipeline.json": {"name": "chain", "stages": {"sft": {"recipe": "short.json"}, "score": {"eval": "fixed.csv", "of": "sft"}}},
        "merge.yaml": {"merge_method": "linear", "models": [{"model": it, "parameters": {"weight": 0.5}} for it in ("model", "merged")]},
        "axolotl.yaml": {"base_model": "model", "adapter": "lora", "lora_r": 8, "lora_alpha": 16, "lora_target_linear": True}
        | {"datasets": [{"path": "answers.csv", "type": "completion", "field": "question"}]},
    }
    for name, content in files.items():
        (folder / name).write_text(json.dumps(content))


def write_finished_prompts(folder: Path, recipe: Json) -> None:
    """Writes the rows of the `recipe` for labels with their prompts written out, and the same recipe for those."""
    with (folder / "labels.csv").open(newline="") as file:
        rows = [(recipe["prompt_template"].replace("{{ text }}", it["text"]), it["label"]) for it in csv.DictReader(file)]
    write_table(folder / "finished.csv", ["instruction", "output"], rows)
    keys = {key: value for key, value in recipe.items() if key not in TEMPLATE_KEYS} | {"stratify_by_column": "output"}
    (folder / "finished.json").write_text(json.dumps(keys | {"dataset_name": "finished.csv"}))
