"""Sums up what a span asked of the GPU, and predicts its times. All figures are means over its steps or passes."""

from collections import Counter, defaultdict
from typing import NamedTuple

from gpus import Gpu
from record import WAITS, Event
from timing import duration, limits, replay
from workloads import Span


class Counts(NamedTuple):
    launches: float
    waits: float
    bytes_up: float
    bytes_down: float
    # Read and written in the GPU's memory: by all queued work, and by all but the large products.
    memory_bytes: float
    memory_bytes_outside: float
    host_seconds: float


def counts_of(span: Span) -> Counts:
    events, queued = span.events, [event for event in span.events if event.is_queued]
    sums = Counts(
        launches=len(queued),
        waits=sum(event.kind in WAITS for event in events),
        bytes_up=sum(event.bytes_up for event in events),
        bytes_down=sum(event.bytes_down for event in events),
        memory_bytes=sum(event.memory_bytes for event in queued),
        memory_bytes_outside=sum(event.memory_bytes for event in queued if not event.is_large_product),
        host_seconds=sum(event.amount for event in events if event.kind == "host") / 1e9,
    )
    return Counts(*(total / span.repeats for total in sums))


def tokens_per_second(span: Span, gpu: Gpu) -> float:
    return span.tokens * span.repeats / replay(span.events, gpu)


class Kernel(NamedTuple):
    """The launches of a kernel that are large products, or those that are not."""

    name: str
    is_large_product: bool
    launches: float
    memory_bytes: float
    seconds: float
    # The unit that limits it for the most time.
    unit: str


def profile_of(span: Span, gpu: Gpu) -> list[Kernel]:
    """Returns the kernels, the slowest first."""
    groups: dict[tuple[str, bool], dict[Event, float]] = defaultdict(dict)
    for event, count in Counter(event for event in span.events if event.is_queued).items():
        groups[event.work.kernel if event.work else event.kind, event.is_large_product][event] = count / span.repeats
    kernels = []
    for (name, is_large_product), events in groups.items():
        units: dict[str, float] = defaultdict(float)
        for event, times in events.items():
            unit, seconds = max(limits(event, gpu).items(), key=lambda limit: limit[1])
            units[unit] += times * seconds
        kernels.append(Kernel(
            name, is_large_product, sum(events.values()), sum(times * event.memory_bytes for event, times in events.items()),
            sum(times * duration(event, gpu) for event, times in events.items()),
            max(units, key=units.__getitem__),
        ))
    return sorted(kernels, key=lambda kernel: -kernel.seconds)
