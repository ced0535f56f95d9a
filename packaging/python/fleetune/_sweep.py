"""A sweep of a fleet."""

from __future__ import annotations

from dataclasses import dataclass, field

from ._arguments import options, timeout_option
from ._job import Job, job_of
from ._program import Program
from ._records import Record, with_nan


@dataclass(frozen=True)
class Sweep:
    """A sweep, as `Fleet.submit_sweep` and `Fleet.sweep` return it."""

    name: str
    _program: Program = field(repr=False, compare=False)

    @property
    def _reference(self) -> str:
        # The bare name would mean a later sweep of that name.
        return f"{self.name}:first"

    def show(self) -> Record:
        """Returns the facts of `fleetune sweep show`, such as `status`, `trials` and `best`."""
        facts: Record = self._program.value(["sweep", "show", "--", self._reference])
        return facts

    def wait(self, timeout: float | None = None) -> Record:
        """Waits until the sweep has ended, and returns its facts. Errors and Ctrl-C are as for `Job.wait`."""
        facts: Record = self._program.value(["sweep", "wait", *timeout_option(timeout), "--", self._reference])
        return facts

    def jobs(self) -> list[Job]:
        """Returns the jobs of the trials so far."""
        return [job_of(job, self._program) for job in self.show()["jobs"]]

    def best(self) -> Job:
        """Returns the job of the best complete trial. Raises `Error` if no trial is complete."""
        best = self._program.value(["sweep", "best", "--", self._reference])
        return job_of(self._program.value(["job", "show", str(best["job"])]), self._program)

    def metrics(self) -> list[Record]:
        """Returns the records of `Job.metrics` for all trials; the key `job` tells them apart."""
        return with_nan(self._program.value(["job", "metrics", "--format=json", *options(sweep=self._reference)]))

    def cancel(self) -> None:
        """Cancels the sweep and all its trials."""
        self._program.value(["sweep", "cancel", "--", self._reference])
