"""First process of a sandbox. It runs its first argument in a child, waits for all orphans, and ends as that child."""

import contextlib
import os
import runpy
import signal
import sys


def reap(child: int) -> None:
    # The child's pipes must close with the child.
    os.closerange(0, 3)
    while (ended := os.wait())[0] != child:
        pass
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    code = os.waitstatus_to_exitcode(ended[1])
    if code < 0:
        with contextlib.suppress(OSError):
            signal.signal(-code, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [-code])
        signal.raise_signal(-code)
    os._exit(code)


# A signal to the whole group is the child's to handle.
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
if first := os.fork():
    reap(first)
# This also clears the mask with which the process was started.
signal.pthread_sigmask(signal.SIG_SETMASK, [])
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
