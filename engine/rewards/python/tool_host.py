"""Process that loads a file of tools once, and forks the workers that run them.

It decides nothing: `src/tools/scheduler` says which worker runs what, and for how long. After a line of settings:

    stdin    start ID TASK     forks a worker, and gives it its first task
             run ID TASK
             end ID            kills the worker and its process group
    stdout   reply ID OUTCOME  with the ID 0 for the loading of the file
             ended ID HOW      once for each worker, whatever has ended it

Each worker leads a process group, and has a temporary folder of its own.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import io
import json
import mmap
import os
import random
import resource
import selectors
import shutil
import signal
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any

from reward import DatabaseWatch, end_line, load, private_pipes, warn
from tool_worker import Worker, failure

CHUNK_BYTES = 1 << 16
MIB = 1 << 20


def fork(work: Callable[[], None]) -> int:
    """Runs `work` in a child process that never returns, and returns its ID."""
    if child := os.fork():
        return child
    try:
        work()
        os._exit(0)
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
    finally:
        os._exit(1)


def kill(worker: int) -> None:
    # A worker that has just started has no group yet.
    for send in (os.kill, os.killpg):
        with contextlib.suppress(OSError):
            send(worker, signal.SIGKILL)


def start_janitor(root: str, inherited: tuple[int, int]) -> int:
    """Starts a process that ends all workers and removes `root` when the returned descriptor is closed.

    Outside a sandbox, Fleetune kills only the process group of the host. The descriptor takes the lines of
    `tell_janitor`.
    """
    watched, held = os.pipe()

    def clean_up() -> None:
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)
        for descriptor in (held, *inherited):
            os.close(descriptor)
        workers: set[int] = set()
        with open(watched, "rb") as lines:
            for line in lines:
                note = workers.add if line.startswith(b"+") else workers.discard
                note(int(line[1:]))
        for worker in workers:
            kill(worker)
        # A killed worker may finish the creation of a file.
        for _ in range(3):
            shutil.rmtree(root, ignore_errors=True)

    os.setpgid(fork(clean_up), 0)
    os.close(watched)
    return held


def tell_janitor(janitor: int, worker: int, *, is_alive: bool) -> None:
    # A tool that has killed the janitor only leaves its own processes and files behind.
    with contextlib.suppress(BrokenPipeError):
        os.write(janitor, b"%s%d\n" % (b"+" if is_alive else b"-", worker))


def files_being_read() -> list[io.FileIO]:
    """Returns the files that Python has open by their paths, only for reading."""
    files = (it for it in gc.get_objects() if type(it) is io.FileIO and not it.closed)
    return [it for it in files if it.mode == "rb" and not isinstance(it.name, int) and it.seekable()]


def reopen(file: io.FileIO) -> None:
    """Gives this process a position of its own in a file. Forked processes would otherwise move each other's."""
    # A file that has lost its path stays shared.
    with contextlib.suppress(OSError), io.FileIO(file.name) as again:
        if os.path.sameopenfile(again.fileno(), file.fileno()):
            again.seek(file.tell())
            os.dup2(again.fileno(), file.fileno(), inheritable=False)


def data_bytes() -> int:
    """Returns the memory that counts against RLIMIT_DATA, by trial: a sandbox cannot read /proc."""
    limits = resource.getrlimit(resource.RLIMIT_DATA)
    low, high = 0, limits[0]
    while high - low > MIB:
        middle = (low + high) // 2
        trial = (middle, limits[1])
        try:
            resource.setrlimit(resource.RLIMIT_DATA, trial)
            mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE).close()
            high = middle
        except (MemoryError, OSError):
            low = middle
        finally:
            resource.setrlimit(resource.RLIMIT_DATA, limits)
    return high


def ending(status: int) -> str:
    """Completes "its process …"."""
    code = os.waitstatus_to_exitcode(status)
    if code >= 0:
        return f"exited with status {code}"
    return f"was ended by {next((it.name for it in signal.Signals if it == -code), f'signal {-code}')}"


class Child:
    """Worker as the host sees it."""

    def __init__(self, name: bytes, pid: int, tasks: int, outcomes: int) -> None:
        self.name, self.pid, self.tasks, self.outcomes = name, pid, tasks, outcomes
        self.unsent, self.received = memoryview(b""), bytearray()


class Host:
    """Relay between Fleetune and the workers. It never blocks on a worker."""

    def __init__(self, pipes: tuple[int, int], root: str, janitor: int) -> None:
        self.commands, self.root, self.janitor = pipes[0], root, janitor
        self.events = os.fdopen(pipes[1], "wb")
        # Unlike epoll, poll has no state that a child would share.
        self.selector = selectors.PollSelector()
        self.children: dict[bytes, Child] = {}
        self.descriptors = {*pipes, janitor}
        self.unread = bytearray()
        self.settings: dict[str, Any] = {}
        self.data_bytes_max: int | None = None
        self.open_files: list[io.FileIO] = []
        self.worker: Worker

    def tell(self, *words: bytes) -> None:
        self.events.write(b" ".join(words) + b"\n")
        self.events.flush()

    def load_file(self, settings: dict[str, Any]) -> None:
        self.settings = settings
        place = sys.argv[1]
        sys.addaudithook(DatabaseWatch(place))
        random.seed(0)
        try:
            self.worker = Worker(load(place), settings)
        except (Exception, SystemExit) as error:  # noqa: BLE001
            self.tell(b"reply 0", failure(error))
            os._exit(1)
        end_line()
        if threading.active_count() > 1:
            warn("the file starts a thread when it is imported, and its tools run in processes without that thread")
        # NumPy 2 loads the module at its first use, which would come after the seed.
        if hasattr(sys.modules.get("numpy"), "ndarray"):
            importlib.import_module("numpy.random")
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if 0 <= soft < settings["open_files"]:
            wanted = settings["open_files"] if hard < 0 else min(hard, settings["open_files"])
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        if settings["memory_bytes"]:
            self.data_bytes_max = data_bytes() + settings["memory_bytes"]
        self.open_files = files_being_read()
        # A worker's collector would write to all objects, and so copy all pages.
        gc.freeze()
        self.tell(b"reply 0", b'"loaded"')

    def folder_of(self, name: bytes) -> str:
        return os.path.join(self.root, f"worker-{name.decode()}")

    def work(self, name: bytes, tasks: int, outcomes: int) -> None:
        """Turns a new process into a worker."""
        # The janitor must know the process before it leaves the group of the host.
        tell_janitor(self.janitor, os.getpid(), is_alive=True)
        tempfile.tempdir = os.environ["TMPDIR"] = self.folder_of(name)
        os.mkdir(tempfile.tempdir)
        os.setpgid(0, 0)
        for descriptor in self.descriptors:
            os.close(descriptor)
        for file in self.open_files:
            reopen(file)
        if self.data_bytes_max:
            hard = resource.getrlimit(resource.RLIMIT_DATA)[1]
            resource.setrlimit(resource.RLIMIT_DATA, (min(self.data_bytes_max, hard), hard))
        else:
            # If the machine runs out of memory, Linux should kill a worker and not the trainer.
            with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "wb") as score:
                score.write(b"1000")
        self.worker.serve(tasks, outcomes)

    def start(self, name: bytes) -> None:
        (its_tasks, tasks), (outcomes, its_outcomes) = os.pipe(), os.pipe()
        self.descriptors |= {tasks, outcomes}
        pid = fork(partial(self.work, name, its_tasks, its_outcomes))
        child = self.children[name] = Child(name, pid, tasks, outcomes)
        os.close(its_tasks)
        os.close(its_outcomes)
        os.set_blocking(tasks, False)
        os.set_blocking(outcomes, False)
        self.selector.register(outcomes, selectors.EVENT_READ, child)

    def write(self, child: Child) -> None:
        try:
            child.unsent = child.unsent[os.write(child.tasks, child.unsent) :]
        except BlockingIOError:
            return
        except BrokenPipeError:
            self.end(child)
            return
        if not child.unsent:
            self.selector.unregister(child.tasks)

    def read(self, child: Child) -> None:
        try:
            chunk = os.read(child.outcomes, CHUNK_BYTES)
        except BlockingIOError:
            return
        child.received += chunk
        if not chunk or len(child.received) > self.settings["outcome_bytes_max"]:
            self.end(child)
        elif b"\n" in chunk:
            *outcomes, child.received = child.received.split(b"\n")
            for outcome in outcomes:
                self.tell(b"reply", child.name, bytes(outcome))

    def end(self, child: Child) -> None:
        del self.children[child.name]
        for descriptor in (child.tasks, child.outcomes):
            with contextlib.suppress(KeyError):
                self.selector.unregister(descriptor)
        kill(child.pid)
        _, status = os.waitpid(child.pid, 0)
        tell_janitor(self.janitor, child.pid, is_alive=False)
        for descriptor in (child.tasks, child.outcomes):
            self.descriptors.remove(descriptor)
            os.close(descriptor)
        folder = self.folder_of(child.name)
        try:
            os.rmdir(folder)
        except OSError:
            shutil.rmtree(folder, ignore_errors=True)
        self.tell(b"ended", child.name, ending(status).encode())

    def obey(self, line: bytes) -> None:
        if not self.settings:
            self.load_file(json.loads(line))
            return
        verb, name, *task = line.split(b" ", 2)
        if verb == b"start":
            self.start(name)
        # Fleetune has not read yet that the worker has ended.
        if (child := self.children.get(name)) is None:
            return
        if verb == b"end":
            self.end(child)
        else:
            child.unsent = memoryview(task[0] + b"\n")
            self.selector.register(child.tasks, selectors.EVENT_WRITE, child)
            self.write(child)

    def read_commands(self) -> None:
        if not (chunk := os.read(self.commands, CHUNK_BYTES)):
            os._exit(0)
        self.unread += chunk
        if b"\n" in chunk:
            *lines, self.unread = self.unread.split(b"\n")
            for line in lines:
                self.obey(bytes(line))

    def serve(self) -> None:
        self.selector.register(self.commands, selectors.EVENT_READ)
        while True:
            for key, _ in self.selector.select():
                if key.fd == self.commands:
                    self.read_commands()
                # An earlier event of this round may have ended the worker.
                elif key.data.name not in self.children:
                    continue
                elif key.fd == key.data.outcomes:
                    self.read(key.data)
                elif key.data.unsent:
                    self.write(key.data)


def main() -> None:
    pipes = private_pipes()
    root = tempfile.mkdtemp(prefix="fleetune-tools-")
    host = Host(pipes, root, start_janitor(root, pipes))
    # The janitor also removes the temporary files that the import makes.
    tempfile.tempdir = os.environ["TMPDIR"] = root
    try:
        host.serve()
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
    finally:
        # The user's threads and `atexit` handlers must not keep the pipes open.
        os._exit(1)
