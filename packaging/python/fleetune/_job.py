"""A job of a fleet."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from ._arguments import (
    Recipe,
    Weights,
    absolute,
    job_options,
    options,
    prompt_words,
    recipe_input,
    timeout_option,
)
from ._program import Program
from ._records import Record, with_nan
from ._tables import Data, temporary_tables


@dataclass(frozen=True)
class Job:
    """A job, as `Fleet.submit` and `Fleet.job` return it. It stores no state: each method asks the coordinator."""

    id: int
    name: str
    _program: Program = field(repr=False, compare=False)

    def show(self) -> Record:
        """Returns the facts of `fleetune job show`, such as `phase`, `steps`, `eval_loss` and `recipe`.

        A training job that has succeeded has `scores`: the `step` and the `metrics` of the weights that it kept.
        """
        facts: Record = self._run("job", "show")
        return facts

    def wait(self, timeout: float | None = None) -> Record:
        """Waits until the job has ended, and returns its facts.

        Raises `Error` unless the job succeeded, and with the code `timeout` after `timeout` seconds.
        The job continues after a timeout and after Ctrl-C.
        If the coordinator goes down, it retries until `timeout`, or for 15 minutes without one.
        """
        self._run("job", "wait", *timeout_option(timeout))
        return self.show()

    def metrics(self) -> list[Record]:
        """Returns one record for each step so far. A metric that a step lacks, such as `eval_loss`, is NaN."""
        return with_nan(self._run("job", "metrics", "--format=json"))

    def logs(self) -> list[str]:
        """Returns the lines of the log so far."""
        return [line["text"] for line in self._program.values(["job", "logs", str(self.id)])]

    def stop(self, keep: Weights | None = None) -> Record:
        """Ends the training early, waits until its weights are the job's result, and returns the job's facts.

        Keeps the best weights by default, or the latest if there was no evaluation.
        """
        self._run("job", "stop", "--wait", *options(keep=keep))
        return self.show()

    def cancel(self) -> None:
        """Ends the job without a result. A job that has ended does not change."""
        self._run("job", "cancel")

    def resume(self, overrides: Mapping[str, Any] | None = None, **flags: object) -> Job:
        """Submits a job that continues from this one's checkpoint. The arguments are those of `Fleet.submit`."""
        return job_of(self._derive("resume", overrides, flags), self._program)

    def retry(self, overrides: Mapping[str, Any] | None = None, **flags: object) -> Job:
        """Submits a failed or cancelled job again, from its beginning. The arguments are those of `Fleet.submit`."""
        return job_of(self._derive("retry", overrides, flags)[0], self._program)

    def clone(self, overrides: Mapping[str, Any] | None = None, **flags: object) -> Job:
        """Submits the job's recipe again, with the keys of `overrides` changed. `flags` are those of `Fleet.submit`."""
        return job_of(self._derive("clone", overrides, flags), self._program)

    def pull(self, folder: str | os.PathLike[str], weights: Weights | None = None, *, overwrite: bool = False) -> Path:
        """Downloads the result, or with `weights` the checkpoint, and returns the folder's absolute path.

        Without `overwrite`, another result in the folder is kept in its subfolder `.earlier`.
        """
        path = absolute(folder)
        source = f"{self.id}@{weights}" if weights else str(self.id)
        self._program.value(["adapters", "pull", *options(out=path, overwrite=overwrite), source])
        return path

    def evaluate(self, data: Data, recipe: Recipe | None = None, **flags: object) -> Record:
        """Measures the job's weights on `data` in the fleet, waits, and returns the metrics.

        `recipe` gives prompt keys and rewards. `flags` are those of `fleetune eval`, such as `max_new_tokens=32`.
        """
        with temporary_tables() as tables:
            name, stdin = (None, b"") if recipe is None else recipe_input(recipe, tables)
            words = options(data=tables.name(data, "`data`"), recipe=name, **flags)
            metrics: Record = self._program.value(["eval", f"job:{self.id}", "--fleet", "--wait", *words], stdin)[0]
        return metrics

    def answers(self, verdict: str = "any", against: Job | int | str | None = None, **flags: object) -> list[Record]:
        """Returns the answers of an evaluation, or those of a training to its validation rows.

        `verdict` is `wrong`, `right` or `any`. `against` keeps the rows on which another job, or `base`, disagrees.
        `flags` are those of `fleetune answers`, such as `expected="refund"`.
        """
        other = against.id if isinstance(against, Job) else against
        rows: list[Record] = self._run("answers", *options(verdict=verdict, against=other, **flags))["rows"]
        return rows

    def tag(self, *tags: str, remove: str | list[str] | None = None) -> None:
        """Adds and removes tags."""
        self._program.values(["job", "tag", *options(remove=remove), "--", str(self.id), *tags])

    def note(self, text: str) -> None:
        """Replaces the job's note. An empty text removes it."""
        self._program.values(["job", "note", "--", str(self.id), text])

    def report_to(self, tracker: Literal["wandb", "tensorboard"], folder: str | os.PathLike[str] = "runs") -> Record:
        """Logs the job's steps until it has ended. Returns the `path` of the run, and for W&B its `url`."""
        python = sys.executable if tracker == "wandb" else None
        run: Record = self._run("job", "metrics", *options(format=tracker, follow=True, out=absolute(folder), python=python))
        return run

    def generate(self, prompt: str | Mapping[str, object], **flags: object) -> Record:
        """Answers a prompt, or a row's columns, on this machine. `flags` are those of `fleetune generate`."""
        answer: Record = self._program.value(["generate", f"job:{self.id}", *options(**flags), *prompt_words(prompt)])
        return answer

    def _derive(self, command: str, overrides: Mapping[str, Any] | None, flags: Mapping[str, object]) -> Any:
        with temporary_tables() as tables:
            return self._run("job", command, *job_options(overrides, flags, tables))

    def _run(self, *words: str) -> Any:
        return self._program.value([*words, str(self.id)])


def job_of(record: Record, program: Program) -> Job:
    return Job(record["id"], record["name"], program)
