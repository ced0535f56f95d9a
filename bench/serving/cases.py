"""What the clients ask for, and what is measured meanwhile."""

import os
import random
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from client import Answer, BenchmarkError, complete
from model_files import ADAPTERS, SHARED, Model
from servers import CLIENTS_MAX, FLEETUNE, LLAMA_CPP, Server

# Returns the adapter of a client's next request, or None for the base.
Choice = Callable[[int, random.Random], int | None]
# The prompts and adapters of one client.
Requests = list[tuple[str, int | None]]

ZIPF_WEIGHTS = [1 / rank for rank in range(1, ADAPTERS + 1)]
PEOPLE = ["sailors", "farmers", "doctors", "children", "painters", "miners", "teachers", "pilots"]
THINGS = ["river", "bridge", "garden", "castle", "forest", "market", "library", "mountain"]
# Tokens of an answer that both servers must agree on. Later ones part at the first near tie.
CHECKED_TOKENS = 2


@dataclass(frozen=True)
class Side:
    """One of the two runs that a case compares."""

    name: str
    server: str
    choose: Choice
    # Multiple of the model's number of requests.
    length: int = 1


@dataclass(frozen=True)
class Case:
    name: str
    title: str
    clients: int
    sides: tuple[Side, Side]


def both(choose: Choice, length: int = 1) -> tuple[Side, Side]:
    return Side(FLEETUNE, FLEETUNE, choose, length), Side(LLAMA_CPP, LLAMA_CPP, choose, length)


def own(client: int, _rng: random.Random) -> int:
    return client % SHARED


def zipf(_client: int, rng: random.Random) -> int:
    return rng.choices(range(ADAPTERS), ZIPF_WEIGHTS)[0]


CASES = [
    Case("base", "1 client, no adapter", 1, both(lambda _client, _rng: None)),
    Case("one", "1 client, 1 adapter", 1, both(own)),
    Case("shared", "8 clients, 1 adapter", CLIENTS_MAX, both(lambda _client, _rng: 0)),
    Case("mixed", "8 clients, 8 adapters", CLIENTS_MAX, both(own)),
    Case(
        "zipf",
        "8 clients, 1,000 adapters",
        CLIENTS_MAX,
        (Side(FLEETUNE, FLEETUNE, zipf, length=2), Side(f"{FLEETUNE} with 8 adapters", FLEETUNE, own)),
    ),
]


def prompt(rng: random.Random) -> str:
    """Returns about 14 tokens. The number comes first, so that prompts share no prefix."""
    return f"{rng.randrange(1000, 10000)}: Two {rng.choice(PEOPLE)} came to the {rng.choice(THINGS)}, and they"


def ask(server: Server, clients: list[Requests], tokens: int) -> list[Answer]:
    """Runs all clients at once. Each sends its next request when it has the answer to the last."""

    def run(requests: Requests) -> list[Answer]:
        return [complete(server.port, text, tokens, server.fields(adapter)) for text, adapter in requests]

    with ThreadPoolExecutor(len(clients)) as pool:
        return [answer for answers in pool.map(run, clients) for answer in answers]


def warm_up(server: Server) -> None:
    """Reads the weights and the first eight adapters."""
    with server.awake():
        ask(server, [[("Hello", adapter)] for adapter in range(SHARED)], 2)


def check_tokens(ours: Server, theirs: Server) -> dict[str, int]:
    """Counts the prompts that both servers continue alike with an adapter, and as a control those that ours
    continues alike without it.
    """
    rng = random.Random("check")
    # Many words may follow these endings, so an adapter changes the first.
    prompts = [(f"{prompt(rng)} saw a", f"{prompt(rng)} began to") for _ in range(CLIENTS_MAX)]

    def texts(server: Server, adapter: int | None) -> list[str]:
        with server.awake():
            answers = ask(server, [[(text, adapter) for text in two] for two in prompts], CHECKED_TOKENS)
        return [answer.text for answer in answers]

    expected, found, control = texts(theirs, 1), texts(ours, 1), texts(ours, None)
    same, by_chance = (sum(a == b for a, b in zip(expected, other, strict=True)) for other in (found, control))
    return {"prompts": len(expected), "tokens": CHECKED_TOKENS, "same": same, "same_without_adapter": by_chance}


def require_agreement(check: dict[str, int]) -> None:
    """Raises unless most prompts agree, and more than in the control."""
    if check["same"] <= max(check["prompts"] // 2, check["same_without_adapter"]):
        raise BenchmarkError(f"the servers differ in their first tokens: {check}")


def busy_seconds() -> float:
    """Returns the time that all cores have worked, or were taken by the host, since the machine began."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split("\n")[0].split()[1:9]]
    return (sum(ticks) - ticks[3] - ticks[4]) / os.sysconf("SC_CLK_TCK")


def measure(model: Model, case: Case, side: Side, server: Server, turn: int, tokens: int) -> dict[str, float]:
    """Runs one round. Sides with the same load get the same requests."""
    rng = random.Random(f"{case.name} {turn} {side.length}")
    count = model.base.requests * side.length
    clients = [[(prompt(rng), side.choose(client, rng)) for _ in range(count)] for client in range(case.clients)]
    with server.awake():
        before = time.perf_counter(), busy_seconds(), server.cpu_seconds(), time.process_time()
        answers = ask(server, clients, tokens)
        after = time.perf_counter(), busy_seconds(), server.cpu_seconds(), time.process_time()
    seconds, busy, of_server, of_client = (end - begin for begin, end in zip(before, after, strict=True))
    # The n-th requests of all clients run at about the same time.
    waves = [{adapter for _, adapter in wave} - {None} for wave in zip(*clients, strict=True)]
    in_pass = statistics.mean(len(wave) if server.mixes_adapters else min(len(wave), 1) for wave in waves)
    bytes_of_pass = model.gguf.stat().st_size + in_pass * 2 * model.base.adapter_parameters()
    streaming = statistics.median(it.seconds_to_last_token - it.seconds_to_first_token for it in answers)
    return {
        "tokens_per_second": sum(answer.tokens for answer in answers) / seconds,
        "first_token_seconds": statistics.median(answer.seconds_to_first_token for answer in answers),
        "first_token_seconds_max": max(answer.seconds_to_first_token for answer in answers),
        "rss_bytes_peak": server.rss_bytes_peak(),
        "read_bytes_per_second": bytes_of_pass * (tokens - 1) / streaming,
        "requests": len(answers),
        "adapters": len(set().union(*waves)),
        "prompt_tokens": statistics.mean(answer.prompt_tokens for answer in answers),
        "server_cpu_seconds": of_server,
        "cores_of_client": of_client / seconds,
        "cores_of_others": max(busy - of_server - of_client, 0) / seconds,
    }
