"""The calculations of the benchmark in bench/gpu, which need no program."""

import copy
import re
import unittest
from dataclasses import replace
from typing import Any

from figures import counts_of, profile_of, tokens_per_second
from gpus import (
    CONTEXT_BYTES_PER_THREAD,
    EFFICIENCY,
    GPUS,
    RECENT,
    RTX_3080,
    RTX_4000_ADA,
    RTX_4090,
    RTX_5090,
    T4,
    Gpu,
    find,
)
from machine_code import Code, Loop
from program import ROOT, OutOfMemory
from record import Event, Work
from recording import record_each
from report import ReportError, calibrated
from timing import duration, limits, replay
from workloads import RUNTIME_BYTES, Recording, Span

IDLE = Work("", Code(32), 256, 0, 1, *[0] * 13)


def product(kernel: str, rows: int, columns: int, depth: int) -> Event:
    """Returns a product in bf16 whose blocks fill the RTX 4000 Ada evenly."""
    moved = 2 * (rows * depth + columns * depth + rows * columns)
    return Event("launch", 48, IDLE._replace(kernel=kernel, memory_bytes=moved / 48, products=rows * columns * depth / 2048 / 48))


LARGE, NARROW = product("gemm_nt", 4096, 14336, 4096), product("gemm_nt", 4096, 128, 4096)


class Timing(unittest.TestCase):
    def test_queued_copies_take_the_time_of_the_bus_and_overlap_with_the_host(self) -> None:
        copy, wait = Event("queued-download", 24_000_000_000), Event("wait", 0)
        second = Event("host", 1_000_000_000)
        self.assertAlmostEqual(replay([copy, second, wait, second], RTX_4090), 3 + (5 + 2.5 + 4 + 50) * 1e-6)

    def test_empty_launches_wait_for_the_host(self) -> None:
        self.assertAlmostEqual(replay([Event("clear", 0)] * 1000, RTX_4090), (1000 * 5 + 2.5) * 1e-6)

    def test_a_short_kernel_hides_nothing_of_its_second_unit(self) -> None:
        short = product("gemm_nt", 256, 256, 256)
        units = limits(short, RTX_4000_ADA)
        self.assertAlmostEqual(duration(short, RTX_4000_ADA), 2.5e-6 + units["memory"] + units["tensor cores"], delta=1e-12)

    def test_the_driver_still_takes_time_without_the_host_time_of_the_program(self) -> None:
        span = Span("", 1, [Event("host", 10**9), Event("clear", 0)]).without_host_time()
        self.assertAlmostEqual(replay(span.events, RTX_4090), (5 + 2.5) * 1e-6)

    def test_a_large_product_has_the_measured_rates_of_similar_cards(self) -> None:
        span = Span("", 2 * 4096 * 14336 * 4096, [LARGE])
        self.assertAlmostEqual(tokens_per_second(span, RTX_4000_ADA) / 1e12, 80, delta=2)
        self.assertAlmostEqual(RTX_3080.int8_ops_per_second / RTX_3080.flops_per_second, 2.8)

    def test_int8_has_the_published_rates(self) -> None:
        work = LARGE.work._replace(products=0, int8_products=LARGE.work.products)
        self.assertTrue(LARGE._replace(work=work).is_large_product)
        for gpu, expected in ((RTX_3080, 238), (RTX_4090, 661), (RTX_4000_ADA, 214)):
            event, operations = Event("launch", gpu.multiprocessors, work), gpu.multiprocessors * work.int8_products * 2 * 16 * 8 * 32
            self.assertEqual(round(operations / limits(event, gpu)["tensor cores"] / gpu.int8_efficiency / 1e12), expected)

    def test_the_slower_of_a_main_loop_and_its_tensor_cores_counts(self) -> None:
        def seconds(loop: Loop | None) -> float:
            return duration(Event("launch", 68, IDLE._replace(code=Code(32, main_loop=loop), int8_products=1e8)), RTX_3080)

        # 32 products take 512 cycles of one tensor core.
        slower = round(2 * RTX_3080.int8_efficiency / EFFICIENCY, 3)
        self.assertEqual([round(seconds(Loop(count, 0, 32)) / seconds(None), 3) for count in (100, 512, 1024)], [1, 1, slower])


class Bytes(unittest.TestCase):
    def test_narrow_products_attention_and_copies_are_outside_the_large_products(self) -> None:
        attention = product("flash_128", 2048, 2048, 2048)
        counts = counts_of(Span("", 1, [LARGE, NARROW, attention, Event("copy", 100), Event("host", 7), Event("tokens", 9)] * 2, 2))
        self.assertAlmostEqual(counts.memory_bytes_outside, NARROW.memory_bytes + attention.memory_bytes + 200)
        self.assertAlmostEqual(counts.memory_bytes - counts.memory_bytes_outside, LARGE.memory_bytes)

    def test_a_profile_has_the_large_launches_of_a_kernel_apart(self) -> None:
        large, narrow = profile_of(Span("", 1, [NARROW] * 6 + [LARGE] * 2, 2), RTX_4000_ADA)
        self.assertEqual([(it.is_large_product, it.launches) for it in (large, narrow)], [(True, 1), (False, 3)])
        self.assertEqual((large.unit, narrow.unit), ("tensor cores", "memory"))
        self.assertAlmostEqual(narrow.seconds, 3 * duration(NARROW, RTX_4000_ADA))


class Memory(unittest.TestCase):
    def test_gpus_share_a_recording_only_if_it_fits_them(self) -> None:
        recorded = []

        def record(gpu: Gpu) -> Recording:
            recorded.append(gpu)
            if gpu.free_bytes < 16 << 30:
                raise OutOfMemory()
            return Recording([], min(22 << 30, gpu.free_bytes))

        smallest = replace(RTX_3080, free_bytes=1)
        outcomes = [(gpus, isinstance(outcome, Recording)) for gpus, outcome in record_each([*GPUS, smallest], record)]
        self.assertEqual(outcomes, [([RTX_5090, RTX_4090], True), ([RTX_4000_ADA], True), ([T4], False), ([RTX_3080, smallest], False)])
        self.assertEqual(recorded, [RTX_5090, RTX_4000_ADA, T4, RTX_3080])

    def test_gpus_have_the_memory_of_the_estimates(self) -> None:
        known = dict(re.findall(r'\("(.+?)", \d+, ([\d_]+),', (ROOT / "cli/src/commands/check/estimate/gpus.rs").read_text()))
        for gpu in GPUS:
            context = gpu.multiprocessors * gpu.threads * CONTEXT_BYTES_PER_THREAD
            self.assertEqual(gpu.free_bytes + context, int(known[gpu.name]) << 20, gpu.name)


class Constants(unittest.TestCase):
    def test_the_program_assumes_the_same(self) -> None:
        for path, pattern, values in [
            ("engine/compute/src/gpu/slack.rs", r"CONTEXT_BYTES_PER_THREAD: u64 = (\d+)", [CONTEXT_BYTES_PER_THREAD]),
            ("shared/basics/src/buffers.rs", r"Device::Cuda => (\d+) << 20", [RUNTIME_BYTES >> 20]),
            ("engine/compute/src/gpu/rates.rs", r"launch_seconds: ([\de.-]+)", [RTX_3080.launch_seconds_host]),
            ("engine/compute/src/gpu/rates.rs", r"flops, ([\de.]+), ([\de.-]+)\)", [RTX_3080.bus_bytes_per_second, RTX_3080.wait_seconds]),
        ]:
            found = re.search(pattern, (ROOT / path).read_text())
            self.assertEqual(found and [float(number) for number in found.groups()], values, f"{pattern} in {path}")

    def test_the_manual_lists_each_gpu(self) -> None:
        lines = (ROOT / "bench/reports/gpu-speed.md").read_text().splitlines()
        for gpu in GPUS:
            teraflops = f"{gpu.flops_per_second / 1e12:.0f}"
            int8 = f"{gpu.int8_ops_per_second / 1e12:.0f}" if gpu.architecture == RECENT else "–"
            self.assertIn(
                f"| {gpu.name} | {gpu.free_bytes / 2**30:.1f} | {gpu.multiprocessors} | {gpu.hertz / 1e9:g} | {teraflops} | {int8} | "
                f"{gpu.memory_bytes_per_second / 1e9:,.0f} | {gpu.bus_bytes_per_second / 1e9:g} |", lines)


REPORT: dict[str, Any] = {
    "gpu": {"name": "NVIDIA RTX 4000 Ada Generation", "memory_bytes_free": 19 << 30},
    "kernels": {"gpu": {"multiprocessors": 44}},
    "cases": [{"case": "costs/cublas", "status": "skipped"}, {
        "case": "costs", "status": "measured", "launch_seconds_host": 2e-6, "launch_seconds": 3e-6, "wait_seconds": 9e-6,
        "memory_bytes_per_second": 300e9, "products": [{"tokens": 4096, "flops_per_second": rate} for rate in (60e12, 90e12, 70e12)],
    }],
}


def changed(**costs: object) -> dict[str, Any]:
    report = copy.deepcopy(REPORT)
    report["cases"][1] |= costs
    return report


class Reports(unittest.TestCase):
    def test_measurements_replace_the_constants(self) -> None:
        gpu, (measured, assumed) = calibrated(REPORT)
        self.assertEqual((gpu.launch_seconds_host, gpu.launch_seconds_gpu, gpu.wait_seconds), (2e-6, 3e-6, 9e-6))
        self.assertEqual((gpu.free_bytes, gpu.memory_bytes_per_second, gpu.multiprocessors), (19 << 30, 300e9, 44))
        self.assertEqual(round(gpu.flops_per_second / 1e12), 70)
        self.assertIn("70.0 TFLOP/s", measured)
        self.assertIn("RTX 4000 Ada: a clock of 2.175 GHz", assumed)

    def test_int8_is_slowed_as_much_as_bf16_and_never_sped_up(self) -> None:
        for share, expected in ((0.5, 0.5), (1.5, 1)):
            report = changed(products=[{"tokens": 4096, "flops_per_second": share * RTX_4000_ADA.flops_per_second}]) | {"kernels": None}
            self.assertAlmostEqual(calibrated(report)[0].int8_ops_per_second / RTX_4000_ADA.int8_ops_per_second, expected)

    def test_what_was_not_measured_is_called_assumed(self) -> None:
        report = changed(launch_seconds_host=6e-6, launch_seconds=6.1e-6) | {"kernels": None}
        del report["cases"][1]["memory_bytes_per_second"]
        gpu, (_, assumed) = calibrated(report)
        self.assertEqual((gpu.launch_seconds_gpu, gpu.memory_bytes_per_second), (2.5e-6, RTX_4000_ADA.memory_bytes_per_second))
        self.assertRegex(assumed, "2.5 µs for a launch on the GPU.*306 GB/s of memory.*48 multiprocessors")

    def test_a_doubtful_report_gets_a_warning(self) -> None:
        for report, words in [
            (REPORT | {"passed": False, "error": "wrong results"}, "did not pass.*wrong results"),
            (REPORT | {"kernels": {"gpu": {"multiprocessors": 44, "cublas": "libcublas.so.12"}}}, "uses cuBLAS"),
            (changed(memory_bytes_per_second=4e15), "more than 3 times"),
            (changed(products=[{"tokens": 4096, "flops_per_second": 1e12}]), "more than 3 times"),
        ]:
            _, (_, _, warning) = calibrated(report)
            self.assertRegex(warning, f"^Warning: .*{words}")

    def test_an_unknown_gpu_needs_a_similar_one(self) -> None:
        report = REPORT | {"gpu": {"name": "NVIDIA GeForce RTX 3080 Ti", "memory_bytes_free": 1}}
        self.assertRaisesRegex(ReportError, "3080 Ti.*--gpu", calibrated, report)
        self.assertEqual(calibrated(report, RTX_3080)[0].hertz, RTX_3080.hertz)
        self.assertEqual([find(name) for name in ("3080", "Tesla T4", "NVIDIA RTX 4000 SFF Ada Generation")], [RTX_3080, T4, None])

    def test_errors_name_what_a_report_lacks(self) -> None:
        for report, message in [
            ([], "no report of a self-test"),
            (REPORT | {"cases": [None]}, "lacks the case `costs`"),
            (REPORT | {"gpu": None}, "does not name its GPU"),
            (changed(status="failed", reason="a fault"), "failed.*a fault"),
            (changed(products=[]), "no `products`"),
            (changed(products=[{"tokens": 128}]), "--quick"),
            (changed(products=[{"tokens": 4096, "flops_per_second": None}]), "`flops_per_second` of a product is null"),
            *((changed(launch_seconds=value), "`launch_seconds`") for value in (None, "1", True, 0, -1, float("nan"))),
        ]:
            with self.subTest(message):
                self.assertRaisesRegex(ReportError, message, calibrated, report)
