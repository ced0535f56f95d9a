"""`python -m fleetune` runs the program, also if its folder is not on the PATH."""

import os
import sys

from ._program import NAME, Error, find_program

if __name__ == "__main__":
    try:
        os.execv(find_program(), [NAME, *sys.argv[1:]])
    except (Error, OSError) as error:
        sys.exit(f"error: {error}")
