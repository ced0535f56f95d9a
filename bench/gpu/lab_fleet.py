"""A real coordinator with six RTX 3080s and two RTX 4000 Adas, whose agents run behind the mock driver and the mock NVML."""

import json
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from gpus import CONTEXT_BYTES_PER_THREAD, RTX_3080, RTX_4000_ADA, Gpu
from lab_desktops import on_desktop
from lab_tasks import GRPO_RECIPE, Inputs
from program import Json, Program, ProgramError, free_port

# Only catches a hang.
WAIT_SECONDS = 1800
HOST_KEYS: list[Json] = [{}, {"activation_offloading": True}, {"layer_offloading": True}]


class Card(NamedTuple):
    gpu: Gpu
    # As the driver gives them.
    name: str
    total_bytes: int
    capability: tuple[int, int]

    @property
    def reserved_bytes(self) -> int:
        """The memory that CUDA's total lacks."""
        return self.total_bytes - self.gpu.free_bytes - self.gpu.multiprocessors * self.gpu.threads * CONTEXT_BYTES_PER_THREAD


SMALL = Card(RTX_3080, "NVIDIA GeForce RTX 3080", 10240 << 20, (8, 6))
LARGE = Card(RTX_4000_ADA, "NVIDIA RTX 4000 Ada Generation", 20475 << 20, (8, 9))
CARDS = [LARGE, SMALL, SMALL, SMALL] * 2
# Three RTX 3080s and two Adas, and the memory of their machines.
POOL, POOL_GB = CARDS[:5], 64


class Host(NamedTuple):
    """What `estimate` says of a recipe on one model of GPU."""

    fits: bool
    streamed_blocks: int
    locked_bytes: int

    @classmethod
    def of(cls, estimate: Json, card: Card) -> "Host":
        gpu = next(it for it in estimate["gpus"] if it["name"] == card.name)
        # Earlier programs lack some of the keys.
        plan = gpu.get("layer_offloading") or (estimate["offloaded"] if gpu.get("offloads") else estimate)
        return cls(gpu["fits"], plan.get("blocks", 0), plan.get("host_bytes_locked", 0))


class Placement(NamedTuple):
    """What a fleet makes of a task's recipe."""

    recipe: Json
    path: Path
    # The number of cards that fit a micro-batch of one row.
    fit_one_row: int
    # The order that each agent with a trial gave its trainer, by the index of its card.
    orders: dict[int, Json]
    # By the names of the GPUs.
    hosts: dict[str, Host]
    # Whether some card holds the task's longest row, with any key for host memory.
    holds_rows: bool


def as_flags(keys: Json) -> list[str]:
    return [f"--set={key}={json.dumps(value)}" for key, value in keys.items()]


def wait_until(what: str, holds: Callable[[], bool], pause_seconds: float) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            raise ProgramError(f"waited in vain for {what}")
        time.sleep(pause_seconds)


@dataclass
class Fleet:
    program: Program
    processes: dict[Path, subprocess.Popen[bytes]]
    cards: list[Card]

    def ask(self, *arguments: str | Path) -> Any:
        return json.loads(self.program.run(*arguments, "--output", "json"))

    def agent_folder(self, card: int) -> Path:
        return self.program.home / f"agent-{card}"

    def is_idle_with(self, agents: int) -> bool:
        """Returns whether so many agents are connected, and none has a trainer."""
        for log, process in self.processes.items():
            if process.poll() is not None:
                raise ProgramError(f"{log.stem} has ended:\n{log.read_text()[-3000:]}")
        with suppress(ProgramError):
            return sum(agent["connected"] and not agent["jobs"] for agent in self.ask("agents")) >= agents
        return False

    def write_recipe(self, inputs: Inputs, keys: Json, path: Path) -> Json:
        if not inputs.task.is_grpo:
            return dict(self.ask("init", inputs.base, inputs.data, "--sweep", "--out", path, *as_flags(keys))["recipe"])
        recipe = {"model_name_or_path": str(inputs.base), "dataset_name": str(inputs.data)} | GRPO_RECIPE | keys
        path.write_text(json.dumps(recipe, indent=2))
        return recipe

    def fitting(self, path: Path, keys: Json) -> int:
        """Returns the number of cards that fit a recipe with these keys."""
        names = {gpu["name"] for gpu in self.ask("estimate", path, *as_flags(keys))["fleet"]["gpus"] if gpu["fits"]}
        return sum(card.name in names for card in self.cards)

    def place(self, inputs: Inputs, keys: Json) -> Placement:
        """Writes the task's recipe and starts its sweep, which is cancelled once the agents have written their orders."""
        task = inputs.task
        path = self.program.home / f"{task.name}.yaml"
        recipe = self.write_recipe(inputs, keys | ({"int8_matmul": True} if task.has_int8 else {}), path)
        # GRPO divides its micro-batch by itself.
        one_row = {} if task.is_grpo else {"per_device_train_batch_size": 1}
        fit_one_row, estimate = self.fitting(path, one_row), self.ask("estimate", path)["fleet"]
        hosts = {card.gpu.name: Host.of(estimate, card) for card in (SMALL, LARGE)}
        whole = one_row | {"per_device_eval_batch_size": 1, "max_length": max(task.row_lengths())}
        holds_rows = task.is_grpo or any(self.fitting(path, whole | key) for key in HOST_KEYS)
        wait_until("idle agents", lambda: self.is_idle_with(len(self.cards)), 1)
        name = self.ask("sweep", path, "--set", f"model_name_or_path={inputs.outline}", "--skip-check")["sweep"]
        orders: dict[int, Json] = {}

        def has_orders(count: int) -> bool:
            for card in set(range(len(self.cards))) - orders.keys():
                # A file may be half written, or just removed.
                with suppress(OSError, ValueError):
                    for file in self.agent_folder(card).glob("*/*/order.json"):
                        if (order := json.loads(file.read_text())).get("role") != "worker":
                            orders[card] = order
            return len(orders) >= count

        wait_until("a first order", lambda: has_orders(1), 0.02)
        last = max(job["id"] for job in self.ask("job", "list", "--all", "--sweep", name))
        verdicts = [gpu["verdict"] for gpu in self.ask("job", "explain", str(last))["gpus"]]
        takers = min(recipe["sweep"]["max_trials"], sum(verdict not in ("too_small", "unsuitable") for verdict in verdicts))
        wait_until(f"the orders of {takers} agents", lambda: has_orders(takers), 0.02)
        self.program.run("sweep", "cancel", name)
        return Placement(recipe, path, fit_one_row, orders, hosts, holds_rows)


def write_nvml_answers(path: Path) -> None:
    gpus = [
        {"name": card.name, "uuid": f"GPU-00000000-0000-0000-0000-{index:012}", "total": card.total_bytes,
         "reserved": card.reserved_bytes, "compute": card.capability}
        for index, card in enumerate(CARDS)
    ]
    path.write_text(json.dumps({"gpus": gpus}))


@contextmanager
def started(program: Program, nvml: Path, desktop_gb: int | None, is_pooled: bool) -> Iterator[Fleet]:
    """Yields the fleet once all agents have joined. `program` has the mock driver that computes."""
    home, fleet = program.home, Fleet(program, {}, POOL if is_pooled else CARDS)
    desktop_gb = POOL_GB if is_pooled else desktop_gb
    write_nvml_answers(home / "nvml.json")
    agent = program.using(FLEETUNE_NVML=nvml, FLEETUNE_STUB_NVML=home / "nvml.json", FLEETUNE_STAND_IN_GPUS=",".join(card.name for card in CARDS))
    if desktop_gb is None:
        # The agents stand for eight machines, so their jobs must not compete for the memory of this one.
        agent = agent.using(FLEETUNE_HOST_MEMORY="1024GiB")
    with ExitStack() as stack:

        def start(name: str, role: Program, *arguments: str | Path) -> None:
            log = home / f"{name}.log"
            with log.open("w") as output:
                process = subprocess.Popen([role.path, *arguments], env=role.environment, stdout=output, stderr=output)
            fleet.processes[log] = stack.enter_context(process)
            stack.callback(process.kill)

        address = program.environment["FLEETUNE_COORDINATOR"].removeprefix("http://")
        start("coordinator", program, "coordinator", "--listen", address, "--data-dir", home / "coordinator")
        for index, card in enumerate(fleet.cards):
            share = ["--share", f"127.0.0.1:{free_port()}"] if is_pooled else []
            machine = on_desktop(agent, desktop_gb, f"card-{index}")
            on_card = machine.using(FLEETUNE_STAND_IN_MEMORY=card.gpu.free_bytes, FLEETUNE_STAND_IN_CAPABILITY="{}.{}".format(*card.capability))
            start(f"agent-{index}", on_card, "agent", "--name", f"card-{index}", "--device", "cuda", "--gpu", str(index),
                  "--data-dir", fleet.agent_folder(index), *share)
        wait_until("the agents", lambda: fleet.is_idle_with(len(fleet.cards)), 2)
        yield fleet
