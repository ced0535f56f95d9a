"""Start of a local run of the user's Python: `-c THIS WORKING_FOLDER PLAN SCRIPT ARGUMENT…`.

PLAN is a JSON file with the project's `roots`, and the `originals` of the files that `files` names.
"""

import sys

# With `-c`, a file such as `math.py` in the recipe's folder would hide the imports below.
sys.path[:] = filter(None, sys.path)


def enter(working_folder: str, plan_file: str) -> None:
    """Makes the copies take the place of the originals, and refuses to change or remove an original."""
    import json
    import os
    import pathlib
    import urllib.parse

    with open(plan_file, encoding="utf-8") as file:
        plan = json.load(file)
    originals = set(plan["originals"])
    with_folders = originals | {str(folder) for path in originals for folder in pathlib.PurePath(path).parents}
    changed_arguments = {"os.remove": 1, "os.rename": 2, "os.truncate": 1, "shutil.rmtree": 1, "sqlite3.connect": 1}

    def with_copy(entry: str) -> list[str]:
        """Returns an entry of the search path, as from PYTHONPATH, after its copy if it has one."""
        real = os.path.realpath(entry)
        roots = [root for root in plan["roots"] if os.path.commonpath([root, real]) == root]
        copies = [os.path.normpath(os.path.join(working_folder, os.path.relpath(real, root))) for root in roots]
        return [*filter(os.path.isdir, copies), entry]

    def changed_paths(event: str, args: tuple[object, ...]) -> list[str]:
        """Returns the files and folders that a call may change."""
        if event == "open":
            count = 1 if isinstance(args[2], int) and args[2] & (os.O_WRONLY | os.O_RDWR) else 0
        else:
            count = changed_arguments.get(event, 0)
        names = [os.fsdecode(name) for name in args[:count] if isinstance(name, (str, bytes, os.PathLike))]
        if event != "sqlite3.connect" or not names or not names[0].startswith("file:"):
            return names
        uri = urllib.parse.urlsplit(names[0])
        return [] if "mode=ro" in uri.query.split("&") else [urllib.parse.unquote(uri.path)]

    def guard(event: str, args: tuple[object, ...]) -> None:
        guarded = with_folders if event in ("os.rename", "shutil.rmtree") else originals
        for path in changed_paths(event, args):
            if path and os.path.realpath(path) in guarded:
                raise PermissionError(
                    f"{path} is or holds the original of a file in `files`; use its copy by a relative path, or "
                    "remove it from `files` to change the original"
                )

    sys.path[:] = [path for entry in sys.path for path in with_copy(entry)]
    os.environ["PWD"] = working_folder
    os.chdir(working_folder)
    sys.addaudithook(guard)


enter(sys.argv.pop(1), sys.argv.pop(1))
del enter
exec(sys.argv.pop(1))  # noqa: S102
