"""Compares the scores of two published encoders with those of their Python libraries. The argument is a new folder."""

import json
import sys
from pathlib import Path
from typing import Any

from programs import fleetune
from sentence_transformers import SentenceTransformer
from transformers import pipeline

POLICY = Path(__file__).resolve().parents[2] / "cli/assets/demo/model"
# It has a vocab.txt and no tokenizer.json.
CLASSIFIER = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
EMBEDDER = "sentence-transformers/all-MiniLM-L6-v2"
TOLERANCE = 1e-4
# Their lengths differ, so batches are padded. The last reference is beyond the embedder's context.
REFERENCES = {
    "What colour is snow?": "White.",
    "What is the capital of Italy?": "Rome has been the capital for a long time.",
    "Was the CAFÉ good, or just so-so?": "Naïve décor, but 好吃!",
    "Who are you?": "A small model.",
    "What is an agent?": "An agent lends its GPU to the fleet. " * 60,
}


def scored(work: Path, questions: list[str]) -> list[dict[str, Any]]:
    """Returns the saved completions of an evaluation, in the order of `questions`."""
    rows, answers = work / "rows.jsonl", work / "answers.jsonl"
    rows.write_text("".join(json.dumps({"prompt": [{"role": "user", "content": it}], "gold": REFERENCES[it]}) + "\n" for it in questions))
    entries = [
        {"model": CLASSIFIER, "label": "POSITIVE", "name": "reply"},
        {"model": CLASSIFIER, "label": "POSITIVE", "name": "whole", "with_prompt": True},
        {"similarity": EMBEDDER, "column": "gold"},
    ]
    fleetune("eval", POLICY, "--data", rows, "--answers", answers, *(f"--score={json.dumps(it)}" for it in entries))
    return [json.loads(line) for line in answers.read_text().splitlines()]


def main(work: Path) -> None:
    work.mkdir(parents=True, exist_ok=True)
    questions = list(REFERENCES)
    # Fleetune runs first, so that it downloads the models itself.
    lines = scored(work, questions) + scored(work, questions[:1])
    classifier: Any = pipeline("text-classification", CLASSIFIER, device="cpu")
    embedder = SentenceTransformer(EMBEDDER, device="cpu")

    def positive(text: str) -> float:
        return float(next(it["score"] for it in classifier(text, top_k=None) if it["label"] == "POSITIVE"))

    largest = 0.0
    for question, line in zip(questions + questions[:1], lines, strict=True):
        reply = line["answer"]
        vectors = embedder.encode([reply, REFERENCES[question]], normalize_embeddings=True)
        expected = {"reply": positive(reply), "whole": positive(f"{question}\n{reply}"), "similarity": float(vectors[0] @ vectors[1])}
        largest = max(largest, *(abs(line["scores"][name] - value) for name, value in expected.items()))
        assert largest < TOLERANCE, (line, expected)
    print(f"encoders: the scores of transformers and sentence-transformers within {largest:.1e}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
