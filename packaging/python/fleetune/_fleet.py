"""A fleet, reached through the `fleetune` program."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from typing import Any

from ._arguments import (
    Recipe,
    absolute,
    job_options,
    options,
    recipe_input,
    set_options,
)
from ._job import Job, job_of
from ._model import Model, ModelVersion, shown_version, version_of
from ._program import Error, Program, find_program
from ._records import Record, comparison_rows
from ._sweep import Sweep
from ._tables import Data, temporary_tables


class Fleet:
    """The fleet that commands in a shell would use, or the one at `coordinator`.

    `coordinator` may have several addresses with commas.
    `token` takes the place of a login. `program` is the path of another `fleetune` than the installed one.
    With `progress`, the program's notes and warnings are written to `sys.stderr`.
    """

    def __init__(
        self,
        coordinator: str | None = None,
        *,
        token: str | None = None,
        program: str | os.PathLike[str] | None = None,
        progress: bool = True,
    ) -> None:
        # Other users of the machine can read a command line, but not these variables.
        given = {"FLEETUNE_COORDINATOR": coordinator, "FLEETUNE_TOKEN": token}
        variables = {name: value for name, value in given.items() if value is not None}
        self._program = Program(find_program() if program is None else absolute(program), variables, progress)

    def submit(self, recipe: Recipe, overrides: Mapping[str, Any] | None = None, **flags: object) -> Job:
        """Uploads what the fleet lacks, and queues a job.

        `recipe` is a dict of recipe keys or the path of a file. `overrides` changes keys, as `--set` does.
        The value `None` in `overrides` removes a key.
        Paths in a dict are relative to the current folder. A list of dicts, a DataFrame or a Dataset can stand for a data file.
        `flags` are `name`, `priority`, `user`, `gpu`, `label`, `tags`, `note` and `skip_check`, as on the command line.
        """
        return job_of(self._send("submit", recipe, overrides, flags), self._program)

    def plan(self, recipe: Recipe, overrides: Mapping[str, Any] | None = None, **flags: object) -> Record:
        """Returns the facts of `fleetune submit --dry-run`. Sends nothing, and raises the `Error` that `submit` would."""
        plan: Record = self._send("submit", recipe, overrides, flags, "--dry-run")
        return plan

    def submit_sweep(self, recipe: Recipe, overrides: Mapping[str, Any] | None = None, **flags: object) -> Sweep:
        """Starts the search that the recipe's key `sweep` describes. The arguments are those of `submit`."""
        facts = self._send("sweep", recipe, overrides, flags)
        return Sweep(facts["name" if flags.get("wait") else "sweep"], self._program)

    def job(self, job: int | str) -> Job:
        """Returns an existing job by its number or name, or your newest for `last`."""
        found = self._program.values(["job", "show", "--", str(job)])
        if len(found) != 1:
            raise Error("usage", f"`{job}` selects {len(found)} jobs, expected one")
        return job_of(found[0], self._program)

    def sweep(self, name: str) -> Sweep:
        """Returns an existing sweep by its name, or your newest for `last`."""
        return Sweep(self._program.value(["sweep", "show", "--", name])["name"], self._program)

    def jobs(
        self,
        *,
        phase: str | None = None,
        user: str | None = None,
        sweep: str | None = None,
        name: str | None = None,
        tags: str | list[str] | None = None,
        limit: int | None = None,
    ) -> list[Record]:
        """Returns one record for each job that passes the filters of `fleetune job list`, newest first."""
        filters = options(phase=phase, user=user, sweep=sweep, name=name, tags=tags)
        jobs: list[Record] = self._program.value(["job", "list", *filters, *(options(limit=limit) or ["--all"])])
        # The program applies the limit to each group of phases, and lists running jobs first.
        return sorted(jobs, key=lambda job: -job["id"])[:limit]

    def register(
        self,
        source: Job | ModelVersion | str | os.PathLike[str],
        name: str,
        *,
        aliases: str | list[str] | None = None,
        note: str | None = None,
        base: str | os.PathLike[str] | None = None,
    ) -> ModelVersion:
        """Makes a result, a folder or a model of the hub the next version of the model `name`, and moves `aliases` to it.

        A text is read as `fleetune model register` reads it, such as `7@best`. `base` is for an adapter in a folder or on the hub.
        Every user of the fleet can then load the version and its base, and read its prompt format, recipe,
        configuration and scores.
        """
        word = str(absolute(source)) if isinstance(source, os.PathLike) else model_word(source)
        flags = options(alias=aliases, note=note, base=absolute(base) if isinstance(base, os.PathLike) else base)
        return version_of(self._program.value(["model", "register", *flags, "--", word, name]), self._program)

    def model(self, name: str) -> Model:
        """Returns a registered model by its name."""
        # `Model.remove` takes all versions, which a text that names one does not ask for.
        if "@" in name:
            raise ValueError(f"{name!r} names a version, expected a model; `Fleet.version` finds a version")
        return Model(shown_version(name, self._program)["name"], self._program)

    def version(self, reference: str) -> ModelVersion:
        """Returns the version that `model:NAME@2`, `model:NAME@prod` or `model:NAME` means now. `model:` may be left out."""
        return version_of(shown_version(reference, self._program), self._program)

    def models(self, *, user: str | None = None, limit: int | None = None) -> list[Record]:
        """Returns one record for each registered model, by name. `user` keeps the models of one owner."""
        models: list[Record] = self._program.value(["model", "list", *options(user=user, limit=limit)])
        return models

    def compare(self, jobs: Iterable[Job | ModelVersion | int | str] | Sweep, metric: str | None = None) -> list[Record]:
        """Returns one record for each job, best first by `metric`: the recipe keys that differ, metrics and GPU-hours.

        `NAME_best` is the best value of the validation metric NAME.
        With a registered version among `jobs`, the records have only `model`, `aliases`, `from` and the scores.
        """
        if isinstance(jobs, str):
            raise TypeError("expected a list of jobs, or a sweep; `Fleet.sweep` finds one by its name")
        if isinstance(jobs, Sweep):
            chosen = options(sweep=jobs._reference)
        else:
            chosen = ["--", *(str(job.id if isinstance(job, Job) else job) for job in jobs)]
        return comparison_rows(self._program.value(["compare", *options(metric=metric), *chosen]))

    def generate(
        self,
        model: Job | ModelVersion | str | os.PathLike[str],
        data: Data,
        overrides: Mapping[str, Any] | None = None,
        **flags: object,
    ) -> list[Record]:
        """Returns the rows of `data` with the model's answers.

        `overrides` has keys of `task: generate`, such as `response_format`.
        `flags` are those of `fleetune generate`, such as `fleet=True`.
        It computes on this machine unless `fleet=True`.
        """
        with temporary_tables() as tables:
            out = tables.folder / "answers.jsonl"
            words = options(data=tables.name(data, "`data`"), out=out, **flags)
            self._program.values(["generate", *words, *set_options(overrides), "--", model_word(model)])
            return [json.loads(line) for line in out.read_bytes().splitlines()]

    def env(self) -> dict[str, str]:
        """Returns the variables of `fleetune env`, with which other libraries reach the fleet."""
        variables: dict[str, str] = self._program.value(["env"])
        return variables

    def run(self, *arguments: str | int | os.PathLike[str]) -> Any:
        """Runs any other command that prints one JSON value, and returns it. The arguments are passed as they are."""
        return self._program.value([os.fspath(word) if isinstance(word, os.PathLike) else str(word) for word in arguments])

    def _send(self, command: str, recipe: Recipe, overrides: Mapping[str, Any] | None, flags: Mapping[str, object], *more: str) -> Any:
        with temporary_tables() as tables:
            word, stdin = recipe_input(recipe, tables)
            return self._program.value([command, *more, *job_options(overrides, flags, tables), word], stdin)


def model_word(model: Job | ModelVersion | str | os.PathLike[str]) -> str:
    """Returns the name by which commands take a model."""
    if isinstance(model, Job):
        return f"job:{model.id}"
    return model.reference if isinstance(model, ModelVersion) else os.fspath(model)
