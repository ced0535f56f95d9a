"""The GPUs for which speeds are predicted, and all that is assumed about them. bench/reports/gpu-speed.md explains it."""

from dataclasses import dataclass, replace
from typing import NamedTuple

# The share of their peak that memory, instructions and loads reach.
EFFICIENCY = 0.85
# The same for tensor cores, from the published measurements that the report cites. A GeForce reaches its whole half rate,
# because it runs above its boost clock. No card sustains the full rate.
HALF_RATE_EFFICIENCY, INT8_EFFICIENCY = 1.0, 0.7
# Of one product on tensor cores: 16 × 8 × 16 in floats, and 16 × 8 × 32 in INT8.
FLOPS_PER_PRODUCT, OPS_PER_INT8_PRODUCT = 2 * 16 * 8 * 16, 2 * 16 * 8 * 32
# Cycles of a multiprocessor for a product. Tensor cores of a GeForce take twice as long as they could, if their sums are in f32.
# In INT8 they have the full rate: NVIDIA's whitepapers give 238, 661 and 838 dense TOPS for the RTX 3080, 4090 and 5090.
HALF_RATE, FULL_RATE = 8.0, 4.0
# The driver's context for each thread that can be resident, as in engine/compute/src/gpu/slack.rs.
CONTEXT_BYTES_PER_THREAD = 2200


class Architecture(NamedTuple):
    """GPUs of one architecture get the same calls from the program, unless their memory differs."""

    # The compute capability that the program sees, and the name of the PTX for it.
    capability: str
    ptx: str


RECENT = Architecture("8.9", "compute_80")
TURING = Architecture("7.5", "compute_75")


@dataclass(frozen=True)
class Gpu:
    name: str
    # Memory beside one context.
    free_bytes: int
    multiprocessors: int
    hertz: float
    # What kernels and copies reach, not the peak.
    memory_bytes_per_second: float
    bus_bytes_per_second: float
    architecture: Architecture = RECENT
    # What a launch costs the driver and the GPU, and what a wait costs.
    launch_seconds_host: float = 5e-6
    launch_seconds_gpu: float = 2.5e-6
    wait_seconds: float = 50e-6
    # At the start and the end of a kernel its units do not overlap, for at most so long.
    serial_seconds: float = 4e-6
    # The rest is for each multiprocessor.
    threads: int = 1536
    shared_bytes: int = 100 << 10
    instructions_per_cycle: float = 4
    passes_per_cycle: float = 1
    cycles_per_product: float = HALF_RATE
    cycles_per_int8_product: float = FULL_RATE
    float_efficiency: float = HALF_RATE_EFFICIENCY
    int8_efficiency: float = INT8_EFFICIENCY

    @property
    def product_seconds(self) -> float:
        """The time that a multiprocessor needs for a product of floats."""
        return self.cycles_per_product / self.hertz / self.float_efficiency

    @property
    def int8_product_seconds(self) -> float:
        return self.cycles_per_int8_product / self.hertz / self.int8_efficiency

    @property
    def flops_per_second(self) -> float:
        """The rate that the tensor cores sustain."""
        return self.multiprocessors * FLOPS_PER_PRODUCT / self.product_seconds

    @property
    def int8_ops_per_second(self) -> float:
        """The rate that the tensor cores sustain in INT8."""
        return self.multiprocessors * OPS_PER_INT8_PRODUCT / self.int8_product_seconds


def published(name: str, mib: int, multiprocessors: int, ghz: float, memory_gbs: float, bus_gbs: float, threads: int = 1536) -> Gpu:
    """`mib` is CUDA's total, as `fleetune estimate` has it. The clock is the boost clock, and `memory_gbs` the peak."""
    free = (mib << 20) - multiprocessors * threads * CONTEXT_BYTES_PER_THREAD
    return Gpu(name, free, multiprocessors, ghz * 1e9, EFFICIENCY * memory_gbs * 1e9, bus_gbs * 1e9, threads=threads)


RTX_3080 = published("RTX 3080", 9875, 68, 1.71, 760, 12)
# Workstation cards have the full rate. The efficiency is that of an L40S, which has the same architecture.
RTX_4000_ADA = replace(published("RTX 4000 Ada", 19988, 48, 2.175, 360, 12), cycles_per_product=FULL_RATE, float_efficiency=0.75)
RTX_4090 = published("RTX 4090", 24084, 128, 2.52, 1008, 12)
RTX_5090 = published("RTX 5090", 32109, 170, 2.41, 1792, 15)
T4 = replace(
    published("T4", 15095, 40, 1.59, 320, 8, threads=1024), architecture=TURING, shared_bytes=64 << 10, instructions_per_cycle=2.5,
    passes_per_cycle=0.5, cycles_per_product=FULL_RATE, float_efficiency=0.65)
USUAL = (RTX_3080, RTX_4000_ADA, RTX_4090, RTX_5090)
GPUS = (*USUAL, T4)


def find(name: str) -> Gpu | None:
    """Returns the GPU of this name, with or without the words that the driver adds to it.

    Unlike `fleetune estimate`, it tells boards such as the SFF apart: they have the same memory, but another speed.
    """
    def key(text: str) -> str:
        words = text.lower().replace("-", " ").split()
        return "".join(word for word in words if word not in ("nvidia", "geforce", "tesla", "generation")).removeprefix("rtx")

    return next((gpu for gpu in GPUS if key(gpu.name) == key(name)), None)
