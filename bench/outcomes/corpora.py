"""Makes small training and test sets of five formats from public corpora, which NLTK distributes.

Each format has two sets. The defaults of `init` were chosen on the first, and confirmed on the second.
"""

import itertools
import json
import random
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

Json = dict[str, Any]

TRAINING_ROWS = 160
TEST_ROWS = 40
TRAINING_CHARS = 24_000
TEST_CHARS = 300
QUESTION_CLASSES = {
    "ABBR": "abbreviation", "DESC": "description", "ENTY": "entity", "HUM": "person", "LOC": "place", "NUM": "number",
}


class Files(NamedTuple):
    training: Path
    test: Path
    # The worse answers to the prompts of `test`, for pairs.
    rejected: Path | None = None


def lines(path: Path) -> list[str]:
    return [line.strip() for line in path.read_text(encoding="latin-1").splitlines() if line.strip()]


def is_short(text: str, words_max: int = 16) -> bool:
    return 3 <= len(text.split()) <= words_max and text.isascii()


def opinions(corpora: Path, side: str) -> list[str]:
    texts = (re.sub(r"</?\w+>", "", line) for line in lines(corpora / f"pros_cons/Integrated{side}.txt"))
    return [text for text in dict.fromkeys(texts) if is_short(text, 10)]


def questions(corpora: Path) -> Iterator[Json]:
    for line in lines(corpora / "qc/train.txt"):
        label, text = line.split(" ", 1)
        yield {"text": text, "label": QUESTION_CLASSES[label.split(":")[0]]}


def pros_and_cons(corpora: Path) -> Iterator[Json]:
    for side, label in ("Pros", "praise"), ("Cons", "complaint"):
        yield from ({"text": text, "label": label} for text in opinions(corpora, side))


def definitions(corpora: Path) -> Iterator[Json]:
    for line in lines(corpora / "wordnet/data.noun"):
        fields, _, gloss = line.partition(" | ")
        if is_short(gloss) and ";" not in gloss:
            yield {"question": f"What is the word for {gloss}?", "answer": fields.split()[4].replace("_", " ")}


def subjects(corpora: Path) -> Iterator[Json]:
    for sentence in (corpora / "conll2000/train.txt").read_text().strip().split("\n\n"):
        words = [line.split() for line in sentence.splitlines()]
        text = " ".join(word[0] for word in words)
        if words[0][2] == "B-NP" and is_short(text):
            phrase = [words[0], *itertools.takewhile(lambda word: word[2] == "I-NP", words[1:])]
            yield {"question": f"What is the first noun phrase of: {text}", "answer": " ".join(word[0] for word in phrase)}


def exchanges(turns: list[str]) -> Iterator[Json]:
    for said, reply in zip(turns[::2], turns[1::2]):
        if is_short(said, 24) and is_short(reply):
            yield {"messages": [{"role": "user", "content": said}, {"role": "assistant", "content": reply}]}


def calls(corpora: Path) -> Iterator[Json]:
    # A model learns to repeat itself from speakers who do.
    disfluent = re.compile(r"\bu[hm]\b|[<(-]|(\b[\w' ]+), \1\b", re.IGNORECASE)
    rows = exchanges([line.partition(": ")[2] for line in lines(corpora / "switchboard/transcript")])
    return (row for row in rows if not disfluent.search(row["messages"][1]["content"]))


def plays(corpora: Path) -> Iterator[Json]:
    for path in sorted((corpora / "shakespeare").glob("*.xml")):
        speeches = ElementTree.parse(path).iter("SPEECH")
        yield from exchanges([" ".join(line.text or "" for line in speech.iter("LINE")).strip() for speech in speeches])


def pairs(prompt: str, chosen: list[str], rejected: list[str]) -> Iterator[Json]:
    for number, (better, worse) in enumerate(zip(chosen, rejected), 1):
        yield {"instruction": prompt.format(number), "chosen": better, "rejected": worse}


def praise(corpora: Path) -> Iterator[Json]:
    return pairs("Review product {} in a few words.", opinions(corpora, "Pros"), opinions(corpora, "Cons"))


def plots(corpora: Path) -> Iterator[Json]:
    plot, quote = ([it for it in lines(corpora / f"subjectivity/{name}.tok.gt9.5000") if is_short(it)] for name in ("plot", "quote"))
    return pairs("Write one sentence about film {}.", plot, quote)


ROWS: dict[str, list[Callable[[Path], Iterator[Json]]]] = {
    "labels": [questions, pros_and_cons],
    "short answers": [definitions, subjects],
    "chats": [calls, plays],
    "pairs": [praise, plots],
}
BOOKS = ["carroll-alice.txt", "burgess-busterbrown.txt"]
FORMATS = [*ROWS, "running text"]


def write_rows(path: Path, rows: list[Json]) -> Path:
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return path


def write(corpora: Path, form: str, which: int, folder: Path) -> Files:
    """Writes the set `which` of a format."""
    if form not in ROWS:
        text = (corpora / "gutenberg" / BOOKS[which]).read_text(encoding="latin-1")
        (folder / "book.txt").write_text(text[:TRAINING_CHARS])
        starts = range(TRAINING_CHARS, TRAINING_CHARS + TEST_ROWS * TEST_CHARS, TEST_CHARS)
        passages: list[Json] = [{"text": text[start : start + TEST_CHARS]} for start in starts]
        return Files(folder / "book.txt", write_rows(folder / "test.jsonl", passages))
    rows = list(ROWS[form][which](corpora))
    drawn = random.Random(0).sample(rows, TRAINING_ROWS + TEST_ROWS)
    training, test = write_rows(folder / "rows.jsonl", drawn[:TRAINING_ROWS]), drawn[TRAINING_ROWS:]
    if form != "pairs":
        return Files(training, write_rows(folder / "test.jsonl", test))
    chosen, rejected = ([{"instruction": row["instruction"], "output": row[side]} for row in test] for side in ("chosen", "rejected"))
    return Files(training, write_rows(folder / "test.jsonl", chosen), write_rows(folder / "rejected.jsonl", rejected))
