"""Replaces what is assumed about a GPU with what `fleetune selftest --report` has measured on it."""

import json
import math
import statistics
from dataclasses import replace
from pathlib import Path
from typing import Any

from gpus import GPUS, Gpu, find

# The tokens of the self-test's products. Those of `--quick` measure little more than a launch.
PRODUCT_TOKENS = 4096
# Launches that end so much later than the host has queued them were limited by the GPU.
GPU_BOUND = 1.2
# A GPU that is so many times faster or slower than another is not like it.
UNLIKE = 3
AGAIN = "write another with `fleetune selftest --report FILE --only costs`"


class ReportError(Exception):
    """A report that cannot be used."""


def value_at(report: Any, *keys: str) -> Any:
    """Returns the value under nested keys, or None."""
    for key in keys:
        report = report.get(key) if isinstance(report, dict) else None
    return report


def number_at(figures: Any, key: str, where: str = "the case `costs`", may_be_zero: bool = False) -> float:
    value = value_at(figures, key)
    if type(value) not in (int, float) or not math.isfinite(value) or value < 0 or (value == 0 and not may_be_zero):
        raise ReportError(f"`{key}` of {where} is {json.dumps(value)}, expected a positive number; {AGAIN}")
    return float(value)


def case_named(cases: list[Any], name: str) -> dict[str, Any] | None:
    return next((case for case in cases if value_at(case, "case") == name), None)


def costs_of(report: Any) -> dict[str, Any]:
    """Returns the case `costs`, if it was measured at full size."""
    cases = value_at(report, "cases")
    if not isinstance(cases, list):
        raise ReportError(f"it has no list `cases`, so it is no report of a self-test; {AGAIN}")
    costs = case_named(cases, "costs")
    if costs is None:
        raise ReportError(f"it lacks the case `costs`; {AGAIN}")
    if costs.get("status") != "measured":
        raise ReportError(f"the case `costs` has the status {json.dumps(costs.get('status'))}: {costs.get('reason')}; {AGAIN}")
    if not isinstance(costs.get("products"), list) or not costs["products"]:
        raise ReportError(f"the case `costs` has no `products`; {AGAIN}")
    if any(number_at(product, "tokens", "a product") < PRODUCT_TOKENS for product in costs["products"]):
        raise ReportError(f"its products are too small, as with --quick; {AGAIN}")
    return costs


def doubts(report: Any, gpu: Gpu, base: Gpu) -> list[str]:
    """Returns a warning for each reason why the machine of a report may not run as predicted for `gpu`."""
    found = []
    if report.get("passed") is False:
        found.append(f"the self-test did not pass: {json.dumps(report.get('error') or 'see its cases')}")
    if value_at(report, "kernels", "gpu", "cublas"):
        found.append("the machine uses cuBLAS, but the prediction is for Fleetune's own products")
    ratios = gpu.memory_bytes_per_second / base.memory_bytes_per_second, gpu.flops_per_second / base.flops_per_second
    if not all(1 / UNLIKE < ratio < UNLIKE for ratio in ratios):
        found.append(f"the measured rates differ more than {UNLIKE} times from those of the {base.name}, so the assumed ones may not fit")
    return [f"Warning: {text}." for text in found]


def calibrated(report: Any, base: Gpu | None = None) -> tuple[Gpu, list[str]]:
    """Returns the GPU of a report, and lines that say where each constant is from, followed by any warnings.

    What the report lacks is that of `base`, or else of the known GPU with the report's name.
    """
    costs, name = costs_of(report), value_at(report, "gpu", "name")
    if not isinstance(name, str):
        raise ReportError(f"it does not name its GPU; {AGAIN}")
    if (base := base or find(name)) is None:
        known = ", ".join(gpu.name for gpu in GPUS)
        raise ReportError(f"nothing is known of its GPU {json.dumps(name)}; name the most similar one with --gpu: {known}")
    host, launch = number_at(costs, "launch_seconds_host"), number_at(costs, "launch_seconds")
    gpu = replace(
        base, name=f"{name} (report)", free_bytes=int(number_at(report["gpu"], "memory_bytes_free", "`gpu`")),
        launch_seconds_host=host, wait_seconds=number_at(costs, "wait_seconds", may_be_zero=True))
    measured = [
        f"{gpu.free_bytes / 2**30:.2f} GiB of free memory", f"{host * 1e6:.1f} µs for a launch on the host",
        f"{gpu.wait_seconds * 1e6:.1f} µs for a wait",
    ]
    assumed = [
        f"a clock of {gpu.hertz / 1e9:g} GHz", f"a bus of {gpu.bus_bytes_per_second / 1e9:g} GB/s",
        f"up to {gpu.serial_seconds * 1e6:g} µs of a kernel without overlap", "the other units of a multiprocessor",
    ]

    # If the GPU kept up with the host, the measurement is only an upper bound of its cost.
    if launch > GPU_BOUND * host or launch < gpu.launch_seconds_gpu:
        gpu = replace(gpu, launch_seconds_gpu=launch)
        measured.append(f"{launch * 1e6:.1f} µs for a launch on the GPU")
    else:
        assumed.append(f"{gpu.launch_seconds_gpu * 1e6:g} µs for a launch on the GPU (the host limited the measurement)")

    if "memory_bytes_per_second" in costs:
        gpu = replace(gpu, memory_bytes_per_second=number_at(costs, "memory_bytes_per_second"))
        measured.append(f"{gpu.memory_bytes_per_second / 1e9:,.0f} GB/s of memory")
    else:
        assumed.append(f"{gpu.memory_bytes_per_second / 1e9:,.0f} GB/s of memory (this version did not measure it)")

    if properties := value_at(report, "kernels", "gpu"):
        gpu = replace(gpu, multiprocessors=math.ceil(number_at(properties, "multiprocessors", "`kernels.gpu`")))
    (measured if properties else assumed).append(f"{gpu.multiprocessors} multiprocessors")

    rate = statistics.median(number_at(product, "flops_per_second", "a product") for product in costs["products"])
    # What slows bf16 down, such as heat, is taken to slow INT8 as much. A faster bf16 says nothing of INT8.
    slowdown = gpu.flops_per_second / rate
    gpu = replace(gpu, float_efficiency=gpu.float_efficiency / slowdown, int8_efficiency=gpu.int8_efficiency / max(slowdown, 1))
    assumed.append(f"{gpu.int8_ops_per_second / 1e12:.0f} TOPS in INT8")
    measured.append(f"{rate / 1e12:.1f} TFLOP/s in large products")
    sources = [f"From the report: {', '.join(measured)}.", f"Assumed, as for the {base.name}: {', '.join(assumed)}."]
    return gpu, sources + doubts(report, gpu, base)


def read_report(path: Path, base: Gpu | None) -> tuple[Gpu, list[str]]:
    """Like `calibrated`, for a file."""
    try:
        return calibrated(json.loads(path.read_bytes()), base)
    except OSError as error:
        raise ReportError(f"{path}: {error.strerror}") from error
    except ValueError as error:
        raise ReportError(f"{path}: it is no JSON ({error}); {AGAIN}") from error
    except ReportError as error:
        raise ReportError(f"{path}: {error}") from error
