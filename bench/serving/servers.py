"""The two servers, each in a process that is stopped unless it has its turn."""

import http.client
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from client import BenchmarkError
from model_files import HOME, SHARED, Model, adapter_name

FLEETUNE, LLAMA_CPP = "Fleetune", "llama.cpp"
CLIENTS_MAX, CONTEXT_TOKENS = 8, 256
START_WITHIN = 600
# Fields of llama.cpp's `common_params`. No prompt is asked twice, so nothing is saved for later.
LLAMA_SETTINGS: dict[str, object] = {
    "n_parallel": CLIENTS_MAX,
    "n_ctx": CLIENTS_MAX * CONTEXT_TOKENS,
    "flash_attn_type": 1,
    "kv_unified": False,
    "cache_ram_mib": 0,
    "cache_idle_slots": False,
    "n_ctx_checkpoints": 0,
    "verbosity": 1,
}


@dataclass(frozen=True)
class Server:
    name: str
    # The process and its children.
    pids: list[int]
    port: int
    # Fields of a request that select an adapter, or the base for None.
    fields: Callable[[int | None], dict[str, object]]
    # Whether one pass computes the tokens of different adapters.
    mixes_adapters: bool

    def send(self, number: signal.Signals) -> None:
        for pid in self.pids:
            os.kill(pid, number)

    def files(self, name: str) -> list[Path]:
        return [Path(f"/proc/{pid}/{name}") for pid in self.pids]

    @contextmanager
    def awake(self) -> Iterator[None]:
        """Lets the server run, and starts a new peak of its resident memory."""
        for file in self.files("clear_refs"):
            file.write_text("5")
        self.send(signal.SIGCONT)
        try:
            yield
        finally:
            self.send(signal.SIGSTOP)

    def rss_bytes_peak(self) -> int:
        return sum(int(re.findall(r"VmHWM:\s*(\d+) kB", file.read_text())[0]) * 1024 for file in self.files("status"))

    def cpu_seconds(self) -> float:
        stats = [file.read_text().rsplit(")", 1)[1].split() for file in self.files("stat")]
        return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def is_healthy(port: int) -> bool:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=START_WITHIN)
    try:
        connection.request("GET", "/health")
        return connection.getresponse().status == 200
    except ConnectionError:
        return False
    finally:
        connection.close()


@contextmanager
def running(
    name: str, words: list[object], port: int, threads: int, fields: Callable[[int | None], dict[str, object]]
) -> Iterator[Server]:
    """Starts a server, and stops its process when it is ready."""
    environment = {**os.environ, "RAYON_NUM_THREADS": str(threads)}
    with tempfile.TemporaryFile("w+") as log:
        command = [str(word) for word in words]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)
        try:
            deadline = time.monotonic() + START_WITHIN
            while not is_healthy(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    raise BenchmarkError(f"{name} did not start: {log.read()[-2000:]}")
                time.sleep(0.1)
            children = [file.read_text().split() for file in Path(f"/proc/{process.pid}/task").glob("*/children")]
            pids = [process.pid, *(int(pid) for of_thread in children for pid in of_thread)]
            server = Server(name, pids, port, fields, mixes_adapters=name == FLEETUNE)
            server.send(signal.SIGSTOP)
            yield server
        finally:
            process.kill()
            process.wait()


def fleetune(program: Path, model: Model, threads: int, options: list[str]) -> AbstractContextManager[Server]:
    def fields(adapter: int | None) -> dict[str, object]:
        return {} if adapter is None else {"model": adapter_name(adapter)}

    port = free_port()
    words: list[object] = [program, "serve", model.gguf, "--adapters", model.adapters, "--listen", f"127.0.0.1:{port}"]
    words += ["--no-fleet", "--device", "cpu", "--max-model-len", CONTEXT_TOKENS]
    words += ["--kv-cache-tokens", CLIENTS_MAX * CONTEXT_TOKENS]
    return running(FLEETUNE, [*words, *options], port, threads, fields)


def llama_cpp(model: Model, threads: int, settings: dict[str, object]) -> AbstractContextManager[Server]:
    def fields(adapter: int | None) -> dict[str, object]:
        scales = [{"id": number, "scale": float(number == adapter)} for number in range(SHARED)]
        # Its shortest way to the greedy token.
        return {"lora": scales, "cache_prompt": False, "samplers": ["top_k"], "top_k": 1}

    port = free_port()
    program = [HOME / "serving-venv/bin/python", Path(__file__).with_name("llama_server.py")]
    adapters = map(model.adapter_gguf, range(SHARED))
    words: list[object] = [*program, port, threads, json.dumps(settings), model.gguf, *adapters]
    return running(LLAMA_CPP, words, port, threads, fields)
