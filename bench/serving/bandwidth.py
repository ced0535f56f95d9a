"""The rate at which this machine reads memory."""

import ctypes
import time
from concurrent.futures import ThreadPoolExecutor

# Bytes that each thread reads; far more than any cache.
BYTES = 512 << 20
TRIES = 8


def read_bytes_per_second(threads: int) -> float:
    """Returns the best rate of libc's `memchr` (one stream a thread) and `memcmp` (two), which run without the GIL."""
    libc = ctypes.CDLL(None)
    libc.memchr.argtypes = [ctypes.c_void_p, ctypes.c_int, ctypes.c_size_t]
    libc.memcmp.argtypes = [ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t]
    buffers = [ctypes.create_string_buffer(BYTES) for _ in range(threads)]
    # Pages that were never written are all the same page.
    starts = [ctypes.memset(buffer, 1, BYTES) for buffer in buffers]

    def one_stream(start: int) -> None:
        libc.memchr(start, 0, BYTES)

    def two_streams(start: int) -> None:
        libc.memcmp(start, start + BYTES // 2, BYTES // 2)

    seconds = []
    with ThreadPoolExecutor(threads) as pool:
        for read in (one_stream, two_streams) * TRIES:
            begun = time.perf_counter()
            list(pool.map(read, starts))
            seconds.append(time.perf_counter() - begun)
    return threads * BYTES / min(seconds)
