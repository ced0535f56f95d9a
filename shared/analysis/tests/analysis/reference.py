"""Writes reference.json, the values of scikit-learn and SciPy: `python reference.py`."""

import json
import random
from pathlib import Path

import scipy
import sklearn
from scipy.stats import binomtest, fisher_exact
from sklearn.metrics import confusion_matrix, f1_score, precision_recall_fscore_support


def classifier(seed: int) -> dict[str, object]:
    """Scores random answers. Each letter is one answer, and `?` and `!` are no labels."""
    draw = random.Random(seed)
    letters = "abcdefghijkl"[: 2 + seed]
    expected = draw.choices(letters, range(1, len(letters) + 1), k=30 + 7 * seed)
    answers = [it if draw.random() < seed / 9 else draw.choice(letters[1:] + "?!") for it in expected]
    labels = sorted(set(expected))
    scores = precision_recall_fscore_support(expected, answers, labels=labels, zero_division=0)
    return {
        "expected": "".join(expected),
        "answers": "".join(answers),
        "labels": "".join(labels),
        "macro_f1": f1_score(expected, answers, labels=labels, average="macro", zero_division=0),
        "scores": [it.tolist() for it in scores],
        "matrix": confusion_matrix(expected, answers, labels=labels).tolist(),
    }


def pair(both: int, first: int, second: int, neither: int) -> dict[str, object]:
    """Tests two models by who is right. Unpaired, the second has `first` more wrong rows."""
    table = [[both + first, second + neither], [both + second, 2 * first + neither]]
    return {
        "counts": [both, first, second, neither],
        "interval": list(binomtest(table[0][0], sum(table[0])).proportion_ci(method="wilson")),
        "mcnemar": binomtest(first, first + second).pvalue if first + second else 1.0,
        "fisher": fisher_exact(table).pvalue,
    }


PAIRS = [
    (1, 0, 0, 0), (0, 0, 0, 7), (0, 5, 0, 0), (0, 6, 0, 0), (0, 0, 9, 3), (20, 4, 4, 4),
    (4, 0, 6, 4), (150, 12, 3, 35), (10, 300, 2, 9), (3000, 1150, 1060, 500),
]  # fmt: skip
lines = [
    {"scikit-learn": sklearn.__version__, "scipy": scipy.__version__},
    *map(classifier, range(10)),
    *(pair(*counts) for counts in PAIRS),
]
Path(__file__).with_suffix(".json").write_text("[\n" + ",\n".join(map(json.dumps, lines)) + "\n]\n")
