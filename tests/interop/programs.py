"""Starts Fleetune, llama.cpp's server and Ollama, which must be on the PATH. Servers listen on loopback."""

import json
import os
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"
# The tests expect the answers of these weights, wherever the branch moves.
SMOLLM2_COMMIT = "12fd25f77366fa6b3b4b768ec3050bf629380bac"
# Only catches a hang.
TIMEOUT_SECONDS = 600
WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def run(*command: object, env: dict[str, str] | None = None) -> str:
    """Returns the output of a command that must succeed."""
    words = [str(word) for word in command]
    done = subprocess.run(words, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def fleetune(*arguments: object) -> Any:
    return json.loads(run("fleetune-under-test", "--output", "json", *arguments))


def mtmd_answer(*arguments: object) -> str:
    """Returns the answer of `llama-mtmd-cli`, which ends with an empty line.

    The program prints from a thread that it does not wait for, so on a busy machine a third of its outputs lack their end.
    """
    for _ in range(20):
        if (output := run("llama-mtmd-cli", *arguments)).endswith("\n\n"):
            return output.strip()
    raise AssertionError(f"llama-mtmd-cli never finishes its output: {output!r}")


@dataclass
class Server:
    address: str
    env: dict[str, str]

    def post(self, path: str, **body: object) -> Any:
        request = urllib.request.Request(f"http://{self.address}{path}", json.dumps(body).encode(), {"Content-Type": "application/json"})
        try:
            with WITHOUT_PROXY.open(request, timeout=TIMEOUT_SECONDS) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{path}: {error.read().decode()}") from error

    def answers(self, path: str) -> bool:
        try:
            WITHOUT_PROXY.open(f"http://{self.address}{path}", timeout=TIMEOUT_SECONDS).close()
        except OSError:
            return False
        return True


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextmanager
def serving(server: Server, command: list[object], health: str, log: Path) -> Iterator[Server]:
    """Runs `command` while the block lasts, and prints the end of its log if the block fails."""
    with log.open("w") as file:
        process = subprocess.Popen([str(word) for word in command], env=server.env, stdout=file, stderr=file)
    try:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not server.answers(health):
            assert process.poll() is None and time.monotonic() < deadline, f"{command} did not start"
            time.sleep(0.02)
        yield server
    except Exception:
        print(log.read_text(errors="replace")[-2000:])
        raise
    finally:
        process.terminate()
        try:
            process.wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            print(f"{process.args!r} did not end at SIGTERM, so it is killed")
            process.kill()
            process.wait()


@contextmanager
def llama_server(model: Path, *options: object) -> Iterator[Server]:
    port = free_port()
    exact = ["--cache-type-k", "f32", "--cache-type-v", "f32", "--flash-attn", "off"]
    small = ["--threads", 1, "--parallel", 1, "--ctx-size", 256, "--no-warmup", "--fit", "off", "--offline"]
    command = ["llama-server", "--model", model, "--host", "127.0.0.1", "--port", port, *exact, *small, *options]
    with serving(Server(f"127.0.0.1:{port}", dict(os.environ)), command, "/health", model.with_suffix(".log")) as server:
        yield server


@contextmanager
def ollama_server(home: Path) -> Iterator[Server]:
    home.mkdir()
    address = f"127.0.0.1:{free_port()}"
    env = {"PATH": os.environ["PATH"], "HOME": str(home), "OLLAMA_HOST": address, "OLLAMA_NO_CLOUD": "1"}
    with serving(Server(address, env), ["ollama", "serve"], "/", home / "log") as server:
        yield server
