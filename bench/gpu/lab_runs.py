"""Dry runs of the orders that agents gave their trainers, and of the winner's test, with the times predicted for them."""

import json
import os
import re
import shutil
import statistics
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from gpus import Gpu
from lab_tasks import Inputs, Task
from program import Json, Program, failure
from record import BenchmarkError, Event, Record, step_ends
from timing import replay

# Tokens of the sample answers, whose limit is at least that.
SAMPLE_LENGTHS = [200] * 10
# The steps of GRPO up to its task's pause.
GRPO_STEPS = 3


class Refused(BenchmarkError):
    """An order that the fleet has placed, but for which its machine lacks memory."""


class Decoding(NamedTuple):
    seconds: float
    # The most answers in a pass.
    width: int


class TrialRun(NamedTuple):
    """The first steps of a trial, and the evaluation at its pause."""

    steps_total: int
    step_seconds: float
    step_launches: float
    # Of an evaluation.
    loss_seconds: float
    answers_seconds: float
    width: int
    # Whether answers were decoded before the first step.
    answers_base: bool
    peak_bytes: int
    estimate_bytes: int
    reserved_bytes: int
    checkpoint_bytes: int
    adapter_bytes: int
    # Of all work up to the end of the first step but decoding, and of the sample answers of a run without validation answers.
    opening_seconds: float = 0
    samples_seconds: float = 0
    # The part of a step of GRPO in which it samples.
    sampling_seconds: float = 0
    # Those that are truncated, shortened or dropped.
    rows_cut: int = 0


class Lengths(NamedTuple):
    """Tokens of the answers of an evaluation, and for GRPO of each step's completions."""

    evaluation: list[int]
    rollouts: list[list[int]]

    @classmethod
    def of(cls, task: Task, recipe: Json) -> "Lengths":
        most, rows = answer_tokens_max(recipe), int(recipe["test_split_size"])
        if most is None:
            return cls([], [])
        if not task.is_grpo:
            return cls(task.answer_lengths(rows, most), [])
        # The first step is not timed.
        count = recipe["per_device_train_batch_size"]
        rollouts = [[1] * count, *(task.answer_lengths(count, most, step) for step in range(1, GRPO_STEPS))]
        return cls(task.answer_lengths(rows * recipe["num_generations_eval"], most), rollouts)

    def in_order(self) -> list[int]:
        """Returns all lengths of a run. The answers of the base end at once."""
        return [1] * len(self.evaluation) + [length for rollout in self.rollouts for length in rollout] + self.evaluation


def answer_tokens_max(recipe: Json) -> int | None:
    return recipe.get("eval_max_new_tokens") or recipe.get("max_completion_length")


def tokens_of(events: list[Event]) -> int:
    return sum(event.amount for event in events if event.kind in ("answers", "skipped"))


def without_host_time(record: Record) -> list[Event]:
    return [event for event in record.read() if event.kind != "host"]


def split_at_answers(events: list[Event]) -> tuple[list[Event], list[Event]]:
    """Returns the events from the first decoding pass to the last, and all others."""
    passes = [index for index, event in enumerate(events) if event.kind == "answers"]
    first, end = (passes[0], passes[-1] + 1) if passes else (0, 0)
    return events[first:end], events[:first] + events[end:]


def decoding_of(events: list[Event], gpu: Gpu) -> Decoding:
    """Returns the time of decoding passes. Tokens that the recorder has skipped cost as much as those of the median pass before."""
    seconds = replay(events, gpu)
    if skipped := [index for index, event in enumerate(events) if event.kind == "skipped"]:
        passes = [index for index, event in enumerate(events[: skipped[0]]) if event.kind == "answers"]
        each = statistics.median(replay(events[start:end], gpu) / events[end].amount for start, end in pairwise(passes))
        seconds += each * sum(events[index].amount for index in skipped)
    return Decoding(seconds, max((event.amount for event in events if event.kind == "answers"), default=0))


def with_lengths(program: Program, lengths: list[int]) -> Program:
    return program.using(FLEETUNE_RECORD_ANSWERS=" ".join(map(str, lengths)))


def local_order(order: Json, inputs: Inputs, home: Path) -> Json:
    """Returns an agent's order with the whole model and an early pause. Runs in one `home` share their cache, as on an agent."""
    work = order["work"]
    hashes = {str(inputs.quantised / Path(path).name): value for path, value in order["hashes"].items()}
    data = work["data"] | {"sets": [[str(inputs.data)]], "cache": str(home / "cache")}
    work = work | {"model": str(inputs.quantised), "data": data, "out": str(home / "out"), "pause_at": inputs.task.pause_at}
    return order | {"agent_pid": os.getpid(), "folders": None, "inputs": None, "role": None, "hashes": hashes, "work": work}


def run_trainer(program: Program, order: Json) -> list[Json]:
    """Runs an order as an agent does, and returns the trainer's events."""
    path, log = program.home / "order.json", program.home / "trainer.log"
    path.write_text(json.dumps(order))
    shutil.rmtree(order["work"]["out"], ignore_errors=True)
    with log.open("w") as output, subprocess.Popen(
        [program.path, "trainer", path], env=program.environment, stdin=subprocess.PIPE, stdout=output, stderr=output,
    ) as trainer:
        # It stops if its input is closed.
        status = trainer.wait()
    if status != 0:
        if lack := re.search(r'"kind":"machine","message":"(the run would lock [^;"]*)', log.read_text()):
            raise Refused(lack[1])
        raise failure(f"the trainer ended with status {status}", log.read_text())
    return [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]


def record_trial(program: Program, record: Record, gpu: Gpu, order: Json, lengths: Lengths) -> TrialRun:
    """Runs an order whose answers have these lengths, or one token if there are none. Sample answers have their own."""
    recipe = order["work"]["recipe"]
    is_grpo = recipe.get("task") == "grpo"
    has_tasks = is_grpo or "eval_max_new_tokens" in recipe
    if is_grpo:
        program = program.using(FLEETUNE_RECORD_WHOLE=1)
    told = run_trainer(with_lengths(program, lengths.in_order() if has_tasks else SAMPLE_LENGTHS), order)
    started, paused = (next(it for it in told if it["event"] == kind) for kind in ("started", "paused"))
    summary, events = paused["summary"], without_host_time(record)
    ends = step_ends(events, summary["steps"])
    metric = "eval_reward" if is_grpo else "eval_loss"
    evaluated = [it["step"] for it in told if it["event"] == "step" and it["step"] and metric in json.dumps(it).replace(f"initial_{metric}", "")]
    if len(ends) < 3 or evaluated != [summary["steps"]]:
        raise BenchmarkError(f"expected three steps or more and then one evaluation, found {len(ends)} and evaluations at {evaluated}")
    # Nothing marks the start of the first step.
    steps = events[ends[0] : ends[-1]]
    answers, rest = split_at_answers(events[ends[-1] :])
    for part, expected in ((answers, sum(lengths.evaluation)), (steps, sum(map(sum, lengths.rollouts[1:])))):
        if expected and tokens_of(part) != expected:
            raise BenchmarkError(f"expected answers of {expected} tokens in all, found {tokens_of(part)}")
    sampling = sum(replay(split_at_answers(events[start:end])[0], gpu) for start, end in pairwise(ends))
    decoding, checkpoint = decoding_of(answers, gpu), Path(order["work"]["out"], paused["folder"])
    of_base, opening = split_at_answers(events[: ends[0]])
    return TrialRun(
        steps_total=started["steps_total"],
        step_seconds=replay(steps, gpu) / (len(ends) - 1),
        step_launches=sum(event.is_queued for event in steps) / (len(ends) - 1),
        loss_seconds=replay(rest, gpu),
        answers_seconds=decoding.seconds,
        width=decoding.width,
        answers_base=tokens_of(of_base) > (recipe["per_device_train_batch_size"] if is_grpo else 0),
        peak_bytes=summary["memory_bytes_peak"],
        estimate_bytes=sum(summary["estimate"].values()),
        reserved_bytes=order["work"]["memory_bytes_limit"],
        checkpoint_bytes=sum(path.stat().st_size for path in checkpoint.rglob("*") if path.is_file()),
        adapter_bytes=(checkpoint / "adapter_model.safetensors").stat().st_size,
        opening_seconds=replay(opening, gpu),
        samples_seconds=0 if has_tasks else decoding_of(of_base, gpu).seconds,
        sampling_seconds=sampling / (len(ends) - 1),
        rows_cut=summary["rows_truncated"] + summary["rows_dropped"],
    )


def record_test(program: Program, record: Record, inputs: Inputs, recipe: Path, most: int | None) -> list[Event]:
    """Evaluates an adapter on the test rows, with answers of up to `most` tokens."""
    lengths = inputs.task.answer_lengths(inputs.task.test_count, most) if most else []
    with_lengths(program, lengths).run(
        "eval", inputs.quantised / "adapters/tuned", "--base", inputs.quantised, "--data", inputs.test_data, "--recipe", recipe,
        "--no-base", "--device", "cuda")
    return without_host_time(record)
