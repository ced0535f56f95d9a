"""Steps and sweeps on five cards that train together. docs/contributing/benchmark-methods.md explains them."""

import math
import random
from collections.abc import Iterator
from statistics import fmean, harmonic_mean

from lab_fleet import CARDS
from lab_tasks import Task
from lab_time import (
    LINK_BYTES_PER_SECOND,
    LOSS,
    STEPS,
    Measured,
    Trial,
    arrivals,
    ask,
    simulate,
    trial_on,
)

COLUMNS = {
    "pool_steps": ["one card, s", "five cards, s", "times as fast", "with the host's conversions", "`init` writes the key"],
    "pool_sweeps": ["trials", "losers stop", "warm fleet, min", "0.8.0, min", "times sooner", "first sweep, min", "0.8.0's, min"],
}
# Targets: the gain of a step, and the times sooner than the search of 0.8.0 in a warm fleet.
STEP_GAIN_MIN = {"labels": 1.0, "summaries": 3.0, "pairs": 3.0}
SOONER_MIN = {"summaries": 2.5}
SWEEP_OF_0_8 = {"strategy": "random", "max_trials": 8}
# Values that a trainer converts in a second, as in shared/estimate/src/step_time.rs.
CONVERSION_RATE = 500e6
# Steps that a lead computes alone: at the start of an attempt, of which the last stands for the workers' first, and later one in so many.
FIRST_ALONE, ALONE_EVERY = 3, 100


def step_gain(simulator: list[str], task: Task, measured: Measured, lead: int, share: float, has_host: bool) -> float:
    """Returns the gain of the steps of an epoch on the card `lead`, if each costs this `share` of the recorded one."""
    recipe, lengths = measured.recipe, task.row_lengths()
    rows = recipe["per_device_train_batch_size"] * recipe.get("gradient_accumulation_steps", 1)
    random.Random(0).shuffle(lengths)
    steps = [lengths[first : first + rows] for first in range(0, len(lengths) - rows + 1, rows)]
    cards = [lead, *(card for card in measured.cards if card != lead)]
    per_token = [share * measured.runs_on(card).trial.step_seconds / (rows * fmean(lengths)) for card in cards]
    # The adapter's file and the bus have f32, and the link bf16.
    size = measured.runs_on(lead).trial.adapter_bytes
    conversion = size / CARDS[lead].gpu.bus_bytes_per_second + has_host * size / 4 / CONVERSION_RATE
    gains = ask(simulator, "divided", {"steps": steps, "per_token": per_token, "link": size / 2 / LINK_BYTES_PER_SECOND, "conversion": conversion})
    return float(harmonic_mean(gains, [sum(step) for step in steps]))


def winner_on(simulator: list[str], task: Task, measured: Measured, card: int) -> tuple[int, Trial]:
    """Returns the step of the rung, and the times of the trial that continues from there with all cards."""
    alone = trial_on(measured, card, True)
    rung = math.ceil(measured.recipe["sweep"]["rungs"][0] * len(alone.steps))
    gain = step_gain(simulator, task, measured, card, measured.reuse.step_share, True)
    steps = alone.steps[:rung]
    for done, uses in enumerate(alone.steps[rung:]):
        is_alone = done < FIRST_ALONE or done % ALONE_EVERY == 0
        steps.append({use: seconds / gain if use == LOSS or (use == STEPS and not is_alone) else seconds for use, seconds in uses.items()})
    return rung, alone._replace(steps=steps)


def rows_of(simulator: list[str], task: Task, measured: Measured) -> Iterator[tuple[str, list[str]]]:
    """Yields the rows of a task with their tables, without the cells for the task and the program."""
    lead = min(measured.cards, key=lambda card: measured.runs_on(card).trial.step_seconds)
    seconds = measured.runs_on(lead).trial.step_seconds
    gain, with_host = (step_gain(simulator, task, measured, lead, 1, has_host) for has_host in (False, True))
    has_key = "yes" if measured.recipe.get("use_idle_gpus") else "no"
    yield "pool_steps", [f"{seconds:.2f}", f"{seconds / gain:.2f}", f"{gain:.2f}", f"{with_host:.2f}", has_key]
    sweep = measured.recipe["sweep"]
    winners = [winner_on(simulator, task, measured, card) for card in measured.cards] if "rungs" in sweep else None
    earlier = measured._replace(recipe=measured.recipe | {"sweep": SWEEP_OF_0_8})
    warm, old_warm, first, old_first = (
        simulate(simulator, it, ready, winners=own).seconds / 60
        for ready in ([0.0] * len(measured.cards), arrivals(measured, True))
        for it, own in ((measured, winners), (earlier, None))
    )
    times = [f"{warm:.1f}", f"{old_warm:.1f}", f"{old_warm / warm:.2f}", f"{first:.1f}", f"{old_first:.1f}"]
    yield "pool_sweeps", [str(sweep["max_trials"]), "yes" if winners else "no", *times]


def missed_targets(task: Task, steps: list[str], sweeps: list[str]) -> Iterator[str]:
    """Takes the rows of `rows_of`."""
    if float(steps[2]) < STEP_GAIN_MIN.get(task.name, 0):
        yield f"a step is {steps[2]} times as fast on five cards, expected {STEP_GAIN_MIN[task.name]}"
    if float(sweeps[4]) < SOONER_MIN.get(task.name, 1):
        yield f"the sweep ends {sweeps[4]} times as soon as that of 0.8.0, expected {SOONER_MIN.get(task.name, 1)}"
