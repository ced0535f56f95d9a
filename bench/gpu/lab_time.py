"""The time of a whole sweep: trials from their dry runs, on the scheduler's simulation. docs/contributing/benchmark-methods.md explains it."""

import json
import math
import subprocess
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from lab_fleet import CARDS, Host
from lab_runs import TrialRun
from program import Json
from record import BenchmarkError

# Gigabit Ethernet, less its headers.
LINK_BYTES_PER_SECOND = 117e6
# Assumed for a base of 8B in 16 bits, and in proportion for others: the start of a trainer with its checks, and quantising the base.
START_SECONDS, QUANTISING_SECONDS, BASE_BYTES = 15.0, 80.0, 16.06e9

STEPS, ANSWERS, LOSS, OTHER, TEST = USES = ("training steps", "validation answers", "validation loss", "starts and uploads", "test")

# Seconds by their use.
Uses = dict[str, float]


class CardRuns(NamedTuple):
    """The runs on one model of GPU."""

    trial: TrialRun
    # Of one model on the test rows.
    test_seconds: float


class Reuse(NamedTuple):
    """What is left of a trial's work once an earlier one has filled the agent's cache."""

    step_share: float
    loss_share: float
    answers_base: bool
    # What it saves before its first step: the comparison of bfloat16 with float32, and the base's validation loss.
    saved_seconds: float = 0

    @classmethod
    def of(cls, first: TrialRun, second: TrialRun) -> "Reuse":
        return cls(second.step_seconds / first.step_seconds, second.loss_seconds / first.loss_seconds, second.answers_base, first.opening_seconds - second.opening_seconds)


class Measured(NamedTuple):
    """All that a program has shown of a task."""

    recipe: Json
    fit_one_row: int
    # The cards that got a trial, and the runs by the names of their GPUs.
    cards: list[int]
    runs: dict[str, CardRuns]
    reuse: Reuse
    # Of the base in 16 bits.
    base_bytes: int
    hosts: dict[str, Host] | None = None
    holds_rows: bool = True
    # Of the base's file, if the user has it in 4 bits.
    packed_bytes: int | None = None

    @property
    def scale(self) -> float:
        """The size of the base beside that of the assumed times."""
        return self.base_bytes / BASE_BYTES

    def runs_on(self, card: int) -> CardRuns:
        return self.runs[CARDS[card].gpu.name]

    def evaluated_steps(self) -> list[int]:
        steps = self.runs_on(self.cards[0]).trial.steps_total
        every = self.recipe.get("eval_steps") or round(steps / self.recipe["num_train_epochs"])
        return [*range(every, steps, every), steps]


class Trial(NamedTuple):
    """What precedes the first step of a new trial and of one that has moved, and each step with all that follows it."""

    start: Uses
    resume: Uses
    steps: list[Uses]

    def as_json(self) -> Json:
        start_ms, resume_ms, *steps_ms = (1e3 * sum(uses.values()) for uses in (self.start, self.resume, *self.steps))
        return {"start_ms": round(start_ms), "resume_ms": round(resume_ms), "steps_ms": steps_ms}


class Outcome(NamedTuple):
    # From `sweep` to the end of the winner's test.
    seconds: float
    cards: int
    # The busy time of all GPUs, without their wait for the base.
    uses: Uses


def trial_on(measured: Measured, card: int, is_later: bool, rounds: int = 1) -> Trial:
    """Returns the first trial of a card, or a later one. Its result gives `rounds` of ten sample answers; with 0, the trial has no checks.

    Only the first epoch and the first evaluation of the first trial have their whole cost: a trial keeps what it has computed of a row,
    such as the reference of DPO, as the cache does for a later trial.
    """
    run, reuse = measured.runs_on(card).trial, measured.reuse
    opening = reuse if is_later else Reuse(1, 1, run.answers_base)
    epoch_steps = run.steps_total / measured.recipe["num_train_epochs"]
    steps = [{STEPS: run.step_seconds * (opening if step < epoch_steps else reuse).step_share} for step in range(run.steps_total)]
    for count, step in enumerate(measured.evaluated_steps()):
        steps[step - 1] |= {LOSS: run.loss_seconds * (reuse if count else opening).loss_share, ANSWERS: run.answers_seconds}
    steps[-1][OTHER] = run.adapter_bytes / LINK_BYTES_PER_SECOND
    steps[-1][ANSWERS] += rounds * run.samples_seconds
    of_base = (run.answers_seconds + min(rounds, 1) * run.samples_seconds) * opening.answers_base
    loading = START_SECONDS * measured.scale
    start = {OTHER: loading, ANSWERS: of_base, LOSS: 0 if is_later or not rounds else reuse.saved_seconds}
    return Trial(start, {OTHER: loading + 2 * run.checkpoint_bytes / LINK_BYTES_PER_SECOND}, steps)


def arrivals(measured: Measured, in_turn: bool) -> list[float]:
    """Returns when each card can load the base in a first sweep. They get it one after another, or all share the link to the end."""
    count = len(measured.cards)
    download = (measured.packed_bytes or measured.base_bytes) / LINK_BYTES_PER_SECOND
    quantising = 0 if measured.packed_bytes else QUANTISING_SECONDS * measured.scale
    return [(place + 1 if in_turn else count) * download + quantising for place in range(count)]


def ask(simulator: list[str], part: str, question: Json) -> Any:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "question.json")
        path.write_text(json.dumps(question))
        return json.loads(subprocess.check_output([*simulator, part, path]))


def simulate(simulator: list[str], measured: Measured, ready: list[float], rounds: int = 1, winners: list[tuple[int, Trial]] | None = None) -> Outcome:
    """Runs the sweep on cards that have the base at these times. The winner's test follows on the card that ends last.

    If only one trial continues, `winners` has for each card the step from which it does, and its times there with workers.
    Its uses count as if it had none.
    """
    sweep = measured.recipe["sweep"]
    if sweep.get("strategy") != ("asha" if winners else "random"):
        raise BenchmarkError(f"expected a random search, or one whose winner gets workers; found {sweep}")
    strategy = ", ".join([sweep["strategy"], *(f"{key}: {sweep[key]}" for key in ("rungs", "reduction_factor") if key in sweep)])
    trials = [(trial_on(measured, card, False, rounds), trial_on(measured, card, True, rounds)) for card in measured.cards]
    cards: list[Json] = [
        {"vram_bytes": CARDS[card].total_bytes, "ready_ms": math.ceil(1e3 * at), "first": first.as_json(), "later": later.as_json()}
        for card, at, (first, later) in zip(measured.cards, ready, trials, strict=True)
    ]
    for card, (step, winner) in zip(cards, winners or [], strict=False):
        card["with_workers"] = [step, winner.as_json()]
    attempts = ask(simulator, "timed", {"trials": sweep["max_trials"], "strategy": strategy, "cards": cards})
    uses: dict[str, float] = dict.fromkeys(USES, 0)
    for attempt in attempts:
        trial = trials[attempt["card"]][attempt["is_later"]]
        for part in (trial.resume if attempt["first_step"] else trial.start, *trial.steps[attempt["first_step"] : attempt["last_step"]]):
            for use, seconds in part.items():
                uses[use] += seconds
    last = max(attempts, key=lambda attempt: attempt["ended_ms"])
    # The base is tested too.
    uses[TEST] = START_SECONDS * measured.scale + 2 * measured.runs_on(measured.cards[last["card"]]).test_seconds
    return Outcome(last["ended_ms"] / 1e3 + uses[TEST], len({attempt["card"] for attempt in attempts}), uses)
