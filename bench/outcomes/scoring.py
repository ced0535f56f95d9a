"""Test scores of a result, for each format of `corpora`."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from corpora import Files

ANSWER_TOKENS = 96
# Score of the formats that are not tested by a loss, with the arguments of `eval`.
SCORES = {
    "labels": ("exact_match", ["--max-new-tokens", "8"]),
    "labels at 9 to 1": ("macro_f1", ["--max-new-tokens", "8"]),
    "other language": ("exact_match", ["--max-new-tokens", "8"]),
    "tool calls": ("exact_match", ["--max-new-tokens", str(ANSWER_TOKENS)]),
    "JSON": ("json_fields", ["--max-new-tokens", str(ANSWER_TOKENS), "--score", "json_fields"]),
}


def compare(fleetune: Callable[..., Any], result: str, form: str, files: Files) -> tuple[str, float, float, float | None]:
    """Returns the name of the test score, and its values for the base, the result and the best trivial answer.

    `fleetune` runs a command, and returns its JSON. Generated answers are left in `answers.jsonl`.
    """

    def scores(rows: Path, metric: str, *arguments: str) -> tuple[float, float]:
        [tested] = fleetune("eval", result, "--data", rows, *arguments)
        return tested["base"][metric], tested[metric]

    if form in SCORES:
        metric, arguments = SCORES[form]
        values = scores(files.calls or files.test, metric, *arguments, "--answers", "answers.jsonl")
        ratings = fleetune("answers", "answers.jsonl")["analysis"]["metrics"]
        trivial = [it["value"] for rating in ratings if rating["name"] == metric for it in rating["baselines"]]
        return metric, *values, max(trivial, default=None)
    base, tuned = scores(files.test, "loss", "--max-new-tokens", "1")
    if files.rejected is None:
        return "loss", base, tuned, None
    base_rejected, rejected = scores(files.rejected, "loss", "--max-new-tokens", "1")
    return "margin", base_rejected - base, rejected - tuned, None
