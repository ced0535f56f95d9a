"""Finds the `fleetune` program, runs it, and reads its JSON output."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from importlib import metadata
from pathlib import Path
from typing import IO, Any

NAME = "fleetune"
# Exit status of a command that Ctrl-C ended.
INTERRUPTED = 130
# Exit status of `model promote` if the alias stays.
NOT_PROMOTED = 3
# Time that an interrupted command gets to end before it is killed.
GRACE_SECONDS = 5


class Error(Exception):
    """A failed command.

    `code` is one of the program's error codes, such as `recipe`, `denied` or `job_failed`.
    `hint` says what to do, if the program knows. `details` holds the error's other keys.
    """

    def __init__(self, code: str, message: str, hint: str | None = None, details: Mapping[str, Any] | None = None) -> None:
        super().__init__(code, message, hint, details)
        self.code = code
        self.message = message
        self.hint = hint
        self.details = dict(details or {})

    def __str__(self) -> str:
        return f"{self.message}\nhint: {self.hint}" if self.hint else self.message


def find_program() -> Path:
    """Returns the program that was installed with this module, or else the one on the PATH."""
    packages = Path(__file__).absolute().parent.parent
    # `pip install --target` puts programs here, and records a wrong path.
    candidates = [packages / "bin" / NAME]
    for distribution in metadata.distributions(name=NAME, path=[str(packages)]):
        candidates += [Path(file.locate()) for file in distribution.files or [] if file.name == NAME]
    for candidate in candidates:
        if candidate.is_file():
            return candidate.resolve()
    on_path = shutil.which(NAME)
    if on_path is None:
        raise Error("io", f"found no program `{NAME}` beside {packages} or on the PATH", "install the wheel again, or put the program on the PATH")
    return Path(on_path).absolute()


@dataclass(frozen=True)
class Program:
    """The program, with the variables that select a fleet."""

    path: Path
    # These may hold a token.
    variables: Mapping[str, str] = field(repr=False)
    progress: bool

    def value(self, words: Sequence[str], stdin: bytes = b"", *, statuses: Sequence[int] = (0,)) -> Any:
        """Runs a command that prints one value, and returns it. An exit status outside `statuses` is an error."""
        values = self.values(words, stdin, statuses=statuses)
        if len(values) != 1:
            raise Error("usage", f"the command printed {len(values)} JSON values, expected 1")
        return values[0]

    def values(self, words: Sequence[str], stdin: bytes = b"", *, statuses: Sequence[int] = (0,)) -> list[Any]:
        """Runs a command, and returns all values that it printed."""
        # With files for these two, only stderr has to be read while the command runs.
        with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as sink:
            source.write(stdin)
            source.seek(0)
            status, last_note = self._run(words, source, sink)
            sink.seek(0)
            output = sink.read().decode(errors="replace")
        if status in (INTERRUPTED, -signal.SIGINT):
            raise KeyboardInterrupt
        values, rest = parse_values(output)
        if status not in statuses:
            raise error_of(values, status, last_note)
        if rest:
            raise Error("usage", f"the command printed text that is not JSON: {rest[:80]!r}", "run it in a shell")
        return values

    def _run(self, words: Sequence[str], stdin: IO[bytes], stdout: IO[bytes]) -> tuple[int, str]:
        """Returns the exit status and the last line of stderr. An exception here ends the command, but no job."""
        env = {**os.environ, **self.variables, "FLEETUNE_OUTPUT": "json"}
        try:
            process = subprocess.Popen([str(self.path), *words], stdin=stdin, stdout=stdout, stderr=subprocess.PIPE, env=env)
        except OSError as error:
            raise Error("io", f"failed to start {self.path}: {error.strerror}") from error
        last_note = ""
        with process:
            try:
                for line in process.stderr or ():
                    last_note = line.decode(errors="replace").rstrip()
                    # A notebook shows `sys.stderr`, but not always the descriptor that a child inherits.
                    if self.progress:
                        print(last_note, file=sys.stderr, flush=True)
                return process.wait(), last_note
            except BaseException:
                end(process)
                raise


def end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(GRACE_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()


def parse_values(text: str) -> tuple[list[Any], str]:
    """Returns the JSON values at the start of a text, and the text after them."""
    decoder, at = json.JSONDecoder(), 0
    values: list[Any] = []
    while True:
        while text[at : at + 1].isspace():
            at += 1
        try:
            value, at = decoder.raw_decode(text, at)
        except json.JSONDecodeError:
            return values, text[at:]
        values.append(value)


def error_of(values: Sequence[Any], status: int, last_note: str) -> Error:
    """Returns the error that a failed command printed last, or one that describes its end."""
    if values and isinstance(values[-1], dict) and isinstance(values[-1].get("error"), dict):
        details = dict(values[-1]["error"])
        return Error(details.pop("code"), details.pop("message"), details.pop("hint", None), details)
    how = f"was ended by signal {-status}" if status < 0 else f"exited with status {status}"
    return Error("machine", f"`{NAME}` {how}" + (f": {last_note}" if last_note else ""))
