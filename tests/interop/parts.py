"""Runs parts of the interop tests, three at a time. `run`, beside this file, prepares the environment.

    python3 parts.py E2E WORK PART…

E2E is the program of the end-to-end tests, WORK an empty folder. Exits 1 when a part fails, after all have run.
Importing PyTorch, transformers and PEFT takes longer than many scripts do. So this process imports them once, and
the scripts that need them run in forks of it.
"""

import gc
import importlib
import multiprocessing
import os
import runpy
import subprocess
import sys
import time
from multiprocessing.connection import wait
from multiprocessing.process import BaseProcess
from pathlib import Path

import peft  # noqa: F401

HERE = Path(__file__).resolve().parent
TESTS = HERE.parent
TINY_LLAMA = "tests/fixtures/models/tiny-llama"
PARTS_AT_ONCE = 3
FORKS = multiprocessing.get_context("fork")


def run_here(script: str, *arguments: object) -> None:
    sys.argv = [str(HERE / f"{script}.py"), *map(str, arguments)]
    runpy.run_path(sys.argv[0], run_name="__main__")


def run_in_fork(script: str, *arguments: object) -> None:
    process = FORKS.Process(target=run_here, args=(script, *arguments), name=script)
    process.start()
    process.join()
    if process.exitcode != 0:
        sys.exit(f"{script}.py has ended with status {process.exitcode}")


def exchange_with_peft(e2e: Path, work: Path) -> None:
    ours, theirs = work / "families_here", work / "families_peft"
    os.environ |= {"FLEETUNE_INTEROP_FAMILIES_OUT": str(ours), "FLEETUNE_INTEROP_FAMILIES_IN": str(theirs)}
    first = "adapters_of_all_families_are_made"
    subprocess.run([e2e, "--include-ignored", first], cwd=TESTS, check=True)
    run_in_fork("families_in_peft", "tests/fixtures/families", ours, theirs)
    env = os.environ | {"FLEETUNE_INTEROP_OUT": str(work / "here"), "FLEETUNE_INTEROP_IN": str(work / "peft")}
    subprocess.run([e2e, "--include-ignored", "--nocapture", "interop::", "--skip", first], cwd=TESTS, env=env, check=True)
    run_in_fork("load_in_peft", TINY_LLAMA, work / "here")
    run_in_fork("whole_adapters", work / "whole")


def run_part(part: str, e2e: Path, work: Path) -> None:
    """Runs a part in a process that ends with it, and whose output goes to WORK/PART.log."""
    with (work / f"{part}.log").open("w") as log:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(log.fileno(), stream.fileno())
    match part:
        case "peft":
            exchange_with_peft(e2e, work)
        case "exports" | "serve":
            run_here(f"run_{part}", work / "peft", work / part)
        case "baselines" | "cookbook" | "encoders" | "granite" | "images" | "loops" | "published_bases" | "reward_models" | "tools":
            run_here(f"run_{part}", work / part)
        # transformers and PEFT look for these libraries while they are imported.
        case "quantised":
            os.environ["PYTHONPATH"] = subprocess.check_output([HERE / "install-quantisers"], text=True).strip()
            sys.exit(subprocess.call([sys.executable, HERE / "run_quantised.py", work / part]))
        # The others gain little from the imports, or need them only in programs that they start.
        case _:
            sys.exit(subprocess.call([sys.executable, HERE / f"run_{part}.py", work / part]))


def import_bitsandbytes() -> None:
    """Imports it without the package `kernels`, with which it downloads code on a CPU that has AVX-512 for bf16."""
    kernels = sys.modules.pop("kernels", None)
    sys.modules["kernels"] = None
    importlib.import_module("bitsandbytes")
    del sys.modules["kernels"]
    if kernels is not None:
        sys.modules["kernels"] = kernels


def main(e2e: Path, work: Path, waiting: list[str]) -> None:
    import_bitsandbytes()
    # A fork's garbage collector would visit all imported objects, and so copy their pages.
    gc.freeze()
    run_in_fork("make_in_peft", TINY_LLAMA, work / "peft")
    started: dict[BaseProcess, float] = {}
    failed = []
    while waiting or started:
        while waiting and len(started) < PARTS_AT_ONCE:
            part = waiting.pop(0)
            process = FORKS.Process(target=run_part, args=(part, e2e, work), name=part)
            process.start()
            started[process] = time.monotonic()
        ended = wait([it.sentinel for it in started])
        for process in [it for it in started if it.sentinel in ended]:
            process.join()
            seconds = time.monotonic() - started.pop(process)
            sys.stdout.buffer.write((work / f"{process.name}.log").read_bytes())
            print(f"── {process.name}: exit status {process.exitcode} after {seconds:.0f} s", flush=True)
            if process.exitcode != 0:
                failed.append(process.name)
    # Otherwise Triton reports its frozen objects as leaks at exit.
    gc.unfreeze()
    if failed:
        sys.exit(f"error: these parts have failed: {' '.join(failed)}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
