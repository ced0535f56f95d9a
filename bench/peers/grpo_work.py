"""The work of the GRPO benchmark, which both sides do: prompts, settings and reward."""

import itertools
import json
from pathlib import Path

PROMPTS_PER_STEP = 2
ANSWERS_PER_STEP = 16
# Keys that a recipe and TRL's GRPOConfig have in common.
SETTINGS: dict[str, object] = {
    "num_generations": ANSWERS_PER_STEP // PROMPTS_PER_STEP,
    "max_completion_length": 64,
    "beta": 0.0,
    "loss_type": "dapo",
    "temperature": 1.0,
    "learning_rate": 1e-5,
    "shuffle_dataset": False,
}
# Hundreds of characters. Eight answers of equal length hardly occur, so every group has advantages.
REWARD_EXPRESSION = "(completion | length) / 100"

SUBJECTS = ("a lighthouse", "a bakery", "a railway station", "a public library", "a harbour", "a farm", "a museum")
READERS = ("young children", "engineers", "tourists", "new students", "retired teachers")
REQUEST = (
    "Write a long and detailed essay about the daily work in {subject}. The readers are {readers}, who know little "
    "about the subject. Begin with the early morning and end late at night. Describe the people, their tools, the "
    "sounds and the smells, and explain why each task matters. Add a part about its history and a part about its "
    "future. Use full sentences, give many examples, and write at least ten paragraphs of one hundred words each. "
    "Give the essay a short title."
)


def characters(completions: list[list[dict[str, str]]], **_: object) -> list[float]:
    """Returns REWARD_EXPRESSION of each answer, with the signature of TRL's reward functions."""
    return [len(completion[0]["content"]) / 100 for completion in completions]


def write_prompts(path: Path, steps: int) -> None:
    """Writes the prompts of so many steps. Each has about 128 tokens in SmolLM2's template and asks for a long text."""
    topics = zip(itertools.cycle(SUBJECTS), itertools.cycle(READERS))
    with path.open("w") as out:
        for subject, readers in itertools.islice(topics, steps * PROMPTS_PER_STEP):
            message = {"role": "user", "content": REQUEST.format(subject=subject, readers=readers)}
            print(json.dumps({"prompt": [message]}), file=out)
