"""Runs `fleetune loop` as a notebook does, and directs Tinker's SDK in this process to it."""

import json
import os
import socket
import subprocess
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO
from unittest.mock import patch

import tinker
from programs import TIMEOUT_SECONDS
from secured import PROGRAM


@contextmanager
def gateway(user: dict[str, str], *settings: str, status: int = 0, log: IO[str] | None = None) -> Iterator[None]:
    """Create clients only within the block. The variables stay set after it, so the SDK never uses its default address."""
    command = [PROGRAM, "loop", "--json", *(f"--set={setting}" for setting in settings)]
    with subprocess.Popen(command, env=user, stdout=subprocess.PIPE, stderr=log, text=True) as process:
        try:
            printed = ""
            for line in process.stdout:
                printed += line
                if line == "}\n":
                    break
            variables = json.loads(printed)
            assert variables["TINKER_BASE_URL"].startswith("http://127.0.0.1:") and variables["TINKER_TELEMETRY"] == "0"
            os.environ.update(variables)
            yield
            process.terminate()
            assert process.wait(TIMEOUT_SECONDS) == status, process.stdout.read()
        finally:
            process.kill()


@contextmanager
def only_loopback() -> Iterator[None]:
    """Blocks Python's look-ups of other hosts, and fails even if the caller catches that error."""
    look_up, blocked = socket.getaddrinfo, []

    def guarded(host: str | bytes, *arguments: object, **options: object) -> object:
        if host not in ("127.0.0.1", b"127.0.0.1"):
            blocked.append(f"{host!r}, from:\n{''.join(traceback.format_stack())}")
            raise OSError(f"the test must not reach {host!r}")
        return look_up(host, *arguments, **options)

    with patch.object(socket, "getaddrinfo", guarded):
        yield
    assert not blocked, "\n".join(blocked)


@contextmanager
def refused(reason: str) -> Iterator[None]:
    try:
        yield
    except tinker.TinkerError as error:
        assert reason in str(error), error
    else:
        raise AssertionError(f"expected a refusal with {reason!r}")


def rest_client() -> tinker.RestClient:
    """Returns a client of the current gateway. Without arguments, the SDK reuses its connection to the first."""
    return tinker.RestClient(base_url=os.environ["TINKER_BASE_URL"], api_key=os.environ["TINKER_API_KEY"])
