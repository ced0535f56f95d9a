"""The model that turns counted work into times on a GPU. bench/reports/gpu-speed.md explains its assumptions."""

import math

from gpus import EFFICIENCY, Gpu
from record import WAITS, Event, Work

# For each multiprocessor.
REGISTERS, L2_BYTES_PER_CYCLE = 65536, 20
# Two units for f64 serve the 32 lanes of a warp.
CYCLES_PER_DOUBLE = 16
SECTOR_BYTES = 32


def resident_blocks(work: Work, gpu: Gpu) -> float:
    """Returns how many blocks a multiprocessor holds at a time."""
    registers = work.threads * math.ceil(work.code.registers / 8) * 8
    return max(1, min(gpu.threads // work.threads, REGISTERS // registers, gpu.shared_bytes // (work.shared_bytes + 1024)))


def limits(event: Event, gpu: Gpu) -> dict[str, float]:
    """Returns the seconds that each unit of the GPU needs for queued work."""
    found = {
        "memory": event.memory_bytes / gpu.memory_bytes_per_second,
        "bus": (event.bytes_up + event.bytes_down) / gpu.bus_bytes_per_second,
    }
    if (work := event.work) is None:
        return found
    busy = event.busy_blocks / gpu.multiprocessors
    idle = (event.amount - event.busy_blocks) / gpu.multiprocessors
    blocks, resident = max(math.ceil(busy), work.heaviest), resident_blocks(work, gpu)
    cycle = blocks / gpu.hertz / EFFICIENCY
    return found | {
        "instructions": cycle * max(work.instructions, work.loop_instructions) / gpu.instructions_per_cycle,
        "f64": cycle * work.doubles * CYCLES_PER_DOUBLE,
        "tensor cores": blocks * (work.products * gpu.product_seconds + work.int8_products * gpu.int8_product_seconds),
        "loads": cycle * work.passes / gpu.passes_per_cycle,
        "L2": busy * work.sectors * SECTOR_BYTES / L2_BYTES_PER_CYCLE / gpu.hertz,
        "latency": (max(math.ceil(busy / resident) * work.latency, work.latency_max) + idle / resident * work.idle_latency) / gpu.hertz,
    }


def duration(event: Event, gpu: Gpu) -> float:
    """Returns the seconds of queued work: those of its slowest unit, and those in which the next slowest is not hidden by it."""
    slowest, second, *_ = sorted(limits(event, gpu).values(), reverse=True)
    return gpu.launch_seconds_gpu + slowest + min(second, gpu.serial_seconds)


def replay(events: list[Event], gpu: Gpu) -> float:
    """Returns the seconds until host and GPU have finished the events."""
    durations = {event: duration(event, gpu) for event in set(events) if event.is_queued}
    host = device = 0.0
    for event in events:
        if event.kind == "host":
            host += event.amount / 1e9
        elif event.kind in WAITS:
            host = max(host, device) + gpu.wait_seconds + event.amount / gpu.bus_bytes_per_second
        elif event.is_queued:
            host += gpu.launch_seconds_host
            device = max(host, device) + durations[event]
    return max(host, device)
