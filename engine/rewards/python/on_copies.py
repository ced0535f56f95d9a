"""Start of a local run of the user's Python: `-c THIS WORKING_FOLDER PLAN SCRIPT ARGUMENT…`.

PLAN is a JSON file with the project's `roots`, and the `originals` of the files that `files` names.
"""

import sys

# With `-c`, a file such as `math.py` in the recipe's folder would hide the imports below.
sys.path[:] = filter(None, sys.path)


def enter(working_folder: str, plan_file: str) -> None:
    """Makes the copies take the place of the originals, and refuses to open an original for writing."""
    import json
    import os
    import urllib.parse

    with open(plan_file, encoding="utf-8") as file:
        plan = json.load(file)
    originals = set(plan["originals"])

    def with_copy(entry: str) -> list[str]:
        """Returns an entry of the search path, as from PYTHONPATH, after its copy if it has one."""
        real = os.path.realpath(entry)
        roots = [root for root in plan["roots"] if os.path.commonpath([root, real]) == root]
        copies = [os.path.normpath(os.path.join(working_folder, os.path.relpath(real, root))) for root in roots]
        return [*filter(os.path.isdir, copies), entry]

    def written_path(event: str, args: tuple[object, ...]) -> str:
        """Returns the file that a call may change, or an empty text."""
        if event not in ("open", "sqlite3.connect") or not isinstance(args[0], (str, bytes, os.PathLike)):
            return ""
        name = os.fsdecode(args[0])
        if event == "open":
            return name if isinstance(args[2], int) and args[2] & (os.O_WRONLY | os.O_RDWR) else ""
        if not name.startswith("file:"):
            return name
        uri = urllib.parse.urlsplit(name)
        return "" if "mode=ro" in uri.query.split("&") else urllib.parse.unquote(uri.path)

    def guard(event: str, args: tuple[object, ...]) -> None:
        path = written_path(event, args)
        if path and os.path.realpath(path) in originals:
            raise PermissionError(
                f"{path} is the original of a file in `files`; open its copy by a relative path, or remove it "
                "from `files` to change the original"
            )

    sys.path[:] = [path for entry in sys.path for path in with_copy(entry)]
    os.environ["PWD"] = working_folder
    os.chdir(working_folder)
    sys.addaudithook(guard)


enter(sys.argv.pop(1), sys.argv.pop(1))
del enter
exec(sys.argv.pop(1))  # noqa: S102
