"""A registered model of a fleet, and its versions."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from ._arguments import (
    Recipe,
    absolute,
    options,
    prompt_words,
    recipe_input,
    timeout_option,
)
from ._program import NOT_PROMOTED, Program
from ._records import Record
from ._tables import Data, Tables, temporary_tables


@dataclass(frozen=True)
class Model:
    """A registered model, as `Fleet.model` returns it. It stores no state: each method asks the coordinator."""

    name: str
    _program: Program = field(repr=False, compare=False)

    def show(self) -> Record:
        """Returns the facts of `fleetune model show`: `owner`, `aliases`, `versions` and the `history` of the aliases."""
        facts: Record = self._program.value(["model", "show", "--", self.name])
        return facts

    def versions(self) -> list[ModelVersion]:
        """Returns all versions, newest first."""
        return [version_of(version, self._program) for version in self.show()["versions"]]

    def version(self, which: int | str = "latest") -> ModelVersion:
        """Returns the version with this number, or the one that this alias stands for now."""
        return version_of(shown_version(f"{self.name}@{which}", self._program), self._program)

    def set_alias(self, alias: str, version: ModelVersion | int | str) -> ModelVersion:
        """Creates or moves an alias, and returns its version. `version` may be a number, another alias or `latest`.

        Requests and jobs that have begun keep the version that they have.
        """
        facts = self._program.value(["model", "alias", "--", self._reference(version), alias])
        return ModelVersion(self.name, facts["aliases"][alias], self._program)

    def promote(
        self,
        alias: str,
        version: ModelVersion | int | str,
        *,
        better_on: Data | None = None,
        no_worse_on: Data | None = None,
        recipe: Recipe | None = None,
        timeout: float | None = None,
        **flags: object,
    ) -> Record:
        """Moves an alias to `version` only if tests support that, and returns the `outcome` with its `tests`.

        `better_on` and `no_worse_on` each take a dataset, or a list of paths. A rejection raises no error.
        `flags` are those of `fleetune model promote`.
        """
        with temporary_tables() as tables:
            name, stdin = (None, b"") if recipe is None else recipe_input(recipe, tables)
            files = {key: file_names(data, f"`{key}`", tables) for key, data in [("better_on", better_on), ("no_worse_on", no_worse_on)]}
            words = [*options(recipe=name, **files, **flags), *timeout_option(timeout), "--", self._reference(version), alias]
            promotion: Record = self._program.value(["model", "promote", *words], stdin, statuses=(0, NOT_PROMOTED))
        return promotion

    def _reference(self, version: ModelVersion | int | str) -> str:
        if isinstance(version, ModelVersion):
            if version.name != self.name:
                raise ValueError(f"{version} is not a version of model `{self.name}`")
            version = version.number
        return f"{self.name}@{version}"

    def remove_alias(self, alias: str) -> None:
        """Removes an alias. Its version stays."""
        self._program.value(["model", "alias", "--remove", "--", self.name, alias])

    def remove(self, *, dry_run: bool = False, yes: bool = False) -> Record:
        """Removes all versions or none, as `ModelVersion.remove` removes one."""
        return removal(self.name, self._program, dry_run=dry_run, yes=yes)


@dataclass(frozen=True)
class ModelVersion:
    """One version of a registered model. It means the same weights wherever an alias moves.

    It can stand for a model or an adapter in a recipe, and in `Fleet.generate`, `Fleet.compare` and `Fleet.register`.
    """

    name: str
    number: int
    _program: Program = field(repr=False, compare=False)

    @property
    def reference(self) -> str:
        """Text such as `model:NAME@2`, which commands, recipes and OpenAI's `model` take."""
        return f"model:{self.name}@{self.number}"

    def __str__(self) -> str:
        return self.reference

    def show(self) -> Record:
        """Returns the version's facts, such as `aliases`, `base`, `validation`, `tests`, `author` and `note`."""
        return shown_version(self.reference, self._program)

    def pull(self, folder: str | os.PathLike[str], *, overwrite: bool = False) -> Path:
        """Downloads the adapter or the model, and returns the folder's absolute path. `overwrite` is as for `Job.pull`."""
        path = absolute(folder)
        self._program.value(["adapters", "pull", *options(out=path, overwrite=overwrite), self.reference])
        return path

    def evaluate(self, data: Data, recipe: Recipe | None = None, **flags: object) -> Record:
        """Measures the version on `data` in the fleet, waits, and returns the metrics. The arguments are those of `Job.evaluate`."""
        with temporary_tables() as tables:
            name, stdin = (None, b"") if recipe is None else recipe_input(recipe, tables)
            words = options(data=tables.name(data, "`data`"), recipe=name, **flags)
            metrics: Record = self._program.value(["eval", "--fleet", "--wait", *words, "--", self.reference], stdin)[0]
        return metrics

    def generate(self, prompt: str | Mapping[str, object], **flags: object) -> Record:
        """Answers a prompt, or a row's columns, on this machine. `flags` are those of `fleetune generate`."""
        answer: Record = self._program.value(["generate", self.reference, *options(**flags), *prompt_words(prompt)])
        return answer

    def remove(self, *, dry_run: bool = False, yes: bool = False) -> Record:
        """Removes the version for all users without a question, and returns `versions` and `bytes_freed`.

        Raises `Error` while an alias or unfinished work uses it, and without `yes` while it is being served.
        """
        return removal(self.reference, self._program, dry_run=dry_run, yes=yes)


def file_names(data: Data | None, what: str, tables: Tables) -> list[str]:
    """Returns the name of a dataset, or the names in a list of paths."""
    if data is None:
        return []
    items: list[object] = list(data) if isinstance(data, (list, tuple)) else []
    paths = [os.fspath(item) for item in items if isinstance(item, (str, os.PathLike))]
    return paths if paths and len(paths) == len(items) else [tables.name(data, what)]


def shown_version(reference: str, program: Program) -> Record:
    """Returns the facts of one version; for a name alone, those of the newest."""
    facts: Record = program.value(["model", "show", "--", reference])["versions"][0]
    return facts


def removal(reference: str, program: Program, *, dry_run: bool, yes: bool) -> Record:
    removed: Record = program.value(["model", "remove", *options(yes=yes, dry_run=dry_run), "--", reference])
    return removed


def version_of(record: Record, program: Program) -> ModelVersion:
    return ModelVersion(record["name"], record["version"], program)
