"""Runs reward functions with TRL's signature for Fleetune.

    rewards:
      - command: [python3, reward.py, my_rewards.py:function]

The argument is `FILE.py:FUNCTION` or `MODULE:FUNCTION`. Needs Python 3.9 or newer.
"""

from __future__ import annotations

import asyncio
import base64
import collections
import contextlib
import copy
import enum
import importlib
import importlib.util
import inspect
import io
import itertools
import json
import math
import os
import statistics
import sys
import traceback
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType, SimpleNamespace, TracebackType
from typing import Any, TextIO, cast

# Fleetune looks for this line, and then asks one process for all functions of a file.
TAKES_SEVERAL_FUNCTIONS = True

MESSAGES = "for a chat prompt, each of `completions` is a list of messages; `completion_reply` has the texts"
FACTORY = "the function looks like a factory, so bind `name = factory(...)` in its file, and use that name"
# Start of the file names of the modules that run tools. Those modules use this script too.
OURS = "<fleetune"
EXIF_ORIENTATION = 0x0112
LIBRARIES = tuple(os.path.join(os.path.realpath(prefix), "lib", "") for prefix in (sys.prefix, sys.base_prefix))


def load(place: str) -> ModuleType:
    """Returns the module that `FILE.py` or `MODULE` names."""
    if not place.endswith(".py"):
        sys.path.insert(0, os.getcwd())
        return importlib.import_module(place)
    path = Path(place).resolve()
    spec = importlib.util.spec_from_file_location(path.stem, path)
    if spec is None or not path.is_file():
        sys.exit(f"there is no file {path}")
    sys.path.insert(0, str(path.parent))
    module = importlib.util.module_from_spec(spec)
    sys.modules.setdefault(path.stem, module)
    # Cached bytecode would hide an edit within the same second.
    exec(compile(path.read_bytes(), path, "exec", dont_inherit=True), vars(module))  # noqa: S102
    return module


def warn(text: str) -> None:
    """Writes to the log, even while the user's code captures what is printed."""
    print(f"warning: {text}", file=sys.__stderr__, flush=True)


def is_installed(path: str) -> bool:
    return path.startswith(LIBRARIES) or "site-packages" in path or "dist-packages" in path


class DatabaseWatch:
    """Audit hook that warns of a missing database, for which sqlite3 would create an empty one."""

    def __init__(self, main: str) -> None:
        self.roots = [Path.cwd(), Path(main).resolve().parent]
        self.seen: set[Path] = set()

    def __call__(self, event: str, args: tuple[Any, ...]) -> None:
        if event != "sqlite3.connect":
            return
        # An error here would become that of the user's call.
        with contextlib.suppress(OSError, TypeError, ValueError):
            name = os.fsdecode(args[0])
            if name.startswith("file:") and "mode=memory" not in name:
                name = urllib.parse.unquote(urllib.parse.urlsplit(name).path)
            if name not in ("", ":memory:") and "mode=memory" not in name:
                self.notice(Path(os.path.abspath(name)))

    def notice(self, path: Path) -> None:
        place = next((path.relative_to(root) for root in self.roots if path.is_relative_to(root)), None)
        if place is None or path in self.seen or any(part.startswith(".") for part in place.parts):
            return
        self.seen.add(path)
        if not path.exists():
            warn(f"there is no `{place}`, so sqlite3 finds no tables; the working folder has only what `files` names")


def origin(frames: TracebackType | None) -> str:
    """Returns the innermost line of the user's own code in a traceback, as the start of a message."""
    lines = [(frame.f_code.co_filename, number) for frame, number in traceback.walk_tb(frames)]
    for path, number in reversed(lines):
        if not path.startswith("<") and not is_installed(os.path.realpath(path)):
            return f"{os.path.basename(path)}, line {number}: "
    return ""


def cause_of(error: BaseException) -> str:
    """Returns an error with the line of the user's code that has raised it."""
    return f"{origin(error.__traceback__)}{type(error).__name__}: {error}"


def reported(error: BaseException) -> str:
    """Returns the cause of an error, and prints its traceback if the error is from the user's code."""
    end_line()
    frames = error.__traceback__
    while frames and (frames.tb_frame.f_globals is globals() or frames.tb_frame.f_code.co_filename.startswith(OURS)):
        frames = frames.tb_next
    if not frames and isinstance(error, SystemExit):
        return str(error)
    traceback.print_exception(type(error), error, frames)
    return cause_of(error.with_traceback(frames))


def takes_messages_for_texts(function: Callable[..., Any], offered: dict[str, Any]) -> bool:
    """Returns whether a function gets messages, though its file never names their text."""
    if not any(isinstance(completion, list) for completion in offered["completions"]):
        return False
    try:
        source = Path(inspect.getfile(inspect.unwrap(function))).read_bytes()
    except (OSError, TypeError):
        return False
    is_unread = not any(word in source for word in (b"content", b"completion_re", b"completion_ids"))
    return is_unread and "completions" in inspect.signature(function).parameters


def end_line() -> None:
    """Ends a line that the user's code has left open. Fleetune drops empty lines."""
    print(file=sys.stderr, flush=True)


class Call:
    """One function's part of a request."""

    def __init__(self, name: str, replies: TextIO, *, is_first: bool = False) -> None:
        self.name, self.replies, self.is_first = name, replies, is_first
        self.may_misread = False
        self.scores: Any = None
        self.metrics: dict[str, list[float]] = {}

    @contextlib.contextmanager
    def blamed(self) -> Iterator[None]:
        """Ends the process on an error, with a reply that names the function."""
        try:
            yield
            end_line()
        except (Exception, SystemExit) as error:  # noqa: BLE001
            cause = reported(error)
            if self.may_misread and not isinstance(error, SystemExit):
                print(f"note: {MESSAGES}", flush=True)
            print(json.dumps({"error": cause, "function": self.name}), file=self.replies, flush=True)
            os._exit(1)

    def log_metric(self, name: str, value: float) -> None:
        if math.isfinite(value):
            self.metrics.setdefault(str(name), []).append(float(value))

    def start(self, module: ModuleType, offered: dict[str, Any]) -> None:
        with self.blamed():
            function = getattr(module, self.name, None)
            if not callable(function):
                sys.exit(f"{module.__name__} has no function `{self.name}`")
            self.may_misread = self.is_first and takes_messages_for_texts(function, offered)
            self.scores = function(**taken(function, {**offered, "log_metric": self.log_metric}))

    async def finish(self) -> dict[str, Any]:
        with self.blamed():
            scores = await self.scores if inspect.isawaitable(self.scores) else self.scores
            if inspect.isfunction(scores):
                sys.exit(f"it returned a function, expected a list of numbers; {FACTORY}")
            if isinstance(scores, (str, dict)) or not hasattr(scores, "__iter__"):
                sys.exit(f"the function returned {type(scores).__name__}, expected a list of numbers")
            numbers = [math.nan if score is None else float(score) for score in scores]
            if any(map(math.isinf, numbers)):
                sys.exit("the function returned Infinity, expected finite numbers, or None")
            if self.may_misread and not any(numbers):
                warn(f"all scores of `{self.name}` are 0; {MESSAGES}")
            return {
                "rewards": [None if math.isnan(number) else number for number in numbers],
                "metrics": {name: statistics.fmean(logged) for name, logged in self.metrics.items()},
            }


def opened(url: str) -> Any:
    """Returns an upright image of Pillow, as `datasets` does, or without Pillow the bytes of its file."""
    content = base64.b64decode(url.partition(",")[2])
    if importlib.util.find_spec("PIL") is None:
        return content
    image = importlib.import_module("PIL.Image").open(io.BytesIO(content))
    # Pillow decodes any other image only when a function reads it.
    if "exif" in image.info and image.getexif().get(EXIF_ORIENTATION, 1) != 1:
        return importlib.import_module("PIL.ImageOps").exif_transpose(image)
    return image


def with_images(value: Any, images: dict[str, Any]) -> Any:
    """Replaces the references at any depth by their images."""
    if isinstance(value, list):
        return [with_images(item, images) for item in value]
    if not isinstance(value, dict):
        return value
    if str(value.get("blake3")) in images:
        return images[value["blake3"]]
    return {key: with_images(item, images) for key, item in value.items()}


def images_of(prompt: Any) -> list[Any]:
    """Returns the images in the messages of a prompt."""
    contents = [it.get("content") for it in prompt if isinstance(it, dict)] if isinstance(prompt, list) else []
    parts = [part for content in contents if isinstance(content, list) for part in content]
    return [part["image"] for part in parts if isinstance(part, dict) and "image" in part]


def loaded_class(module: str, name: str) -> Any:
    """Returns a class of the tools if the reward's file has imported it too, and else `None`."""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    return found if isinstance(found, type) else None


def rebuilt_object(module: str, name: str, attributes: dict[str, Any]) -> Any:
    """Returns an instance with these attributes. No code of its class runs, not even at its end."""
    cls = loaded_class(module, name)
    if cls is None or hasattr(cls, "__del__"):
        return SimpleNamespace(**attributes)
    instance = object.__new__(cls)
    for key, value in attributes.items():
        object.__setattr__(instance, key, value)
    return instance


def rebuilt_member(module: str, name: str, member: str, value: Any, equals_value: bool) -> Any:
    """Returns a member of an enum. Without its class, one of a `str` or `int` enum still equals its value."""
    cls: Any = loaded_class(module, name)
    if isinstance(cls, enum.EnumMeta):
        return cls(value)
    fields = {"name": member, "value": value}
    return type("Member", (type(value),), fields)(value) if equals_value else rebuilt_record("", "", fields)


def rebuilt_record(module: str, name: str, fields: dict[str, Any]) -> Any:
    cls, make = loaded_class(module, name), cast("Any", collections.namedtuple)
    return tuple.__new__(cls if cls and issubclass(cls, tuple) else make("Record", fields), fields.values())


# Constructors of the values that `tool_attributes.py` writes as `{KIND: [ARGUMENT, …]}`.
REBUILT: dict[str, Callable[..., Any]] = {
    "tuple": tuple,
    "set": set,
    "frozenset": frozenset,
    "deque": collections.deque,
    "dict": dict,
    "counter": lambda items: collections.Counter(dict(items)),
    "defaultdict": lambda items, missing: collections.defaultdict(lambda: copy.deepcopy(missing), items),
    "float": float,
    "int": lambda digits: int(digits, 16),
    "bytes": bytes.fromhex,
    "array": lambda items, dtype: importlib.import_module("numpy").array(items, dtype),
    "member": rebuilt_member,
    "record": rebuilt_record,
    "object": rebuilt_object,
}


def rebuilt(value: Any) -> Any:
    if isinstance(value, list):
        return [rebuilt(item) for item in value]
    if isinstance(value, dict):
        ((kind, parts),) = value.items()
        return REBUILT[kind](*rebuilt(parts))
    return value


class Environment(SimpleNamespace):
    """Copy of the environment of an episode at its end. Its methods run on the copy."""

    __slots__ = ("__class", "__uncopied")

    def __init__(self, public: dict[str, Any] | None = None, state: dict[str, Any] | None = None) -> None:
        state = state or {"class": ["", ""], "values": {}, "uncopied": []}
        vars(self).update(public or {})
        self.__class, self.__uncopied = loaded_class(*state["class"]), state["uncopied"]
        for name, value in state["values"].items():
            try:
                vars(self)[name] = rebuilt(value)
            # Only a reward that reads this value fails.
            except Exception:  # noqa: BLE001
                self.__uncopied.append(name)
        for name in self.__uncopied:
            vars(self).pop(name, None)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Lets `isinstance` and a method's `super()` take the copy for an object of the environment's class."""
        return self.__class or Environment

    def __reduce__(self) -> tuple[Any, ...]:
        """Lets `copy` keep the slots, which the method of the base class forgets."""
        return Environment, (), (vars(self), {f"_Environment__{it}": getattr(self, f"_Environment__{it}") for it in ("class", "uncopied")})

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("__", "_Environment__")) or name not in self.__uncopied:
            raise AttributeError(f"the environment has no attribute `{name}`")
        method = inspect.getattr_static(self.__class, name, None) if self.__class else None
        if inspect.isfunction(method) or isinstance(method, (staticmethod, classmethod)):
            return method.__get__(self, self.__class)
        # `getattr` with a default would hide an `AttributeError`, and the reward would be wrong.
        raise RuntimeError(
            f"the environment's `{name}` did not reach the reward, because it is too large, an object of a library, or "
            "a method of a class that the reward's file does not import; keep what the reward needs in an attribute"
        )


def arguments(request: dict[str, Any]) -> dict[str, Any]:
    """Returns TRL's keyword arguments, and `images` if there are any, even if no column has that name."""
    if images := {key: opened(url) for key, url in request.pop("images", {}).items()}:
        request.update({name: with_images(request[name], images) for name in ("prompts", "columns")})
    state = SimpleNamespace(
        global_step=request["step"],
        max_steps=request["steps_total"],
        epoch=request.get("epoch", 0.0),
        is_local_process_zero=True,
        is_world_process_zero=True,
    )
    environments = list(map(Environment, request.get("environments", []), request.get("states") or itertools.repeat(None)))
    return {
        **{name: part for name, part in request.items() if name.startswith("completion_")},
        **({"images": [images_of(prompt) for prompt in request["prompts"]]} if images else {}),
        **request["columns"],
        **{name: request[name] for name in ("prompts", "completions", "completion_ids")},
        **({"environments": environments} if environments else {}),
        "trainer_state": state,
        "log_extra": lambda column, values: None,
    }


def verl_wrapper(function: Callable[..., Any], offered: dict[str, Any]) -> str:
    """Returns the source of a function with TRL's signature around one with verl's."""
    values = {"solution_str": "text"}
    if "ground_truth" not in offered:
        values["ground_truth"] = "rows['reward_model'][i]['ground_truth']"
    passed = [
        f"{name}={values.get(name, f'rows[{name!r}][i]')}"
        for name, parameter in inspect.signature(function).parameters.items()
        if name in values or name in offered or is_required(parameter)
    ]
    call = f"{getattr(function, '__name__', 'compute_score')}({', '.join(passed)})"
    return f"def reward(**rows): return [{call} for i, text in enumerate(rows['completion_reply'])]"


def is_required(parameter: inspect.Parameter) -> bool:
    is_named = parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return is_named and parameter.default is parameter.empty


def taken(function: Callable[..., Any], offered: dict[str, Any]) -> dict[str, Any]:
    """Returns those of the arguments that the function takes."""
    parameters = inspect.signature(function).parameters
    takes_all = any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values())
    for name, parameter in parameters.items():
        if is_required(parameter) and name not in offered:
            if "solution_str" in parameters and "solution_str" not in offered:
                # An error's message is too short for it.
                print(verl_wrapper(function, offered), file=sys.stderr, flush=True)
                sys.exit("it takes verl's `solution_str`; add the printed function `reward` to the file, and name that")
            if name == "environments":
                sys.exit("it takes `environments`, which only a run with `environment_factory` has")
            if name != "images":
                is_reward = takes_all or any(it.startswith("completion") for it in parameters)
                advice = f"the function can take {', '.join(offered)}" if is_reward else FACTORY
                sys.exit(f"the data has no column `{name}`; {advice}")
            # A run with images can have a call without any.
            offered = {**offered, name: [[] for _ in offered["prompts"]]}
    return accepted(function, offered)


def accepted(function: Callable[..., Any], offered: dict[str, Any]) -> dict[str, Any]:
    """Returns the arguments that a signature names, or all arguments if it has `**kwargs`."""
    parameters = inspect.signature(function).parameters
    if any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values()):
        return offered
    return {name: value for name, value in offered.items() if name in parameters}


def private_pipes() -> tuple[int, int]:
    """Moves stdin and stdout to descriptors that the user's code and its children cannot touch, and returns those."""
    pipes = os.dup(0), os.dup(1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    return pipes


def main() -> None:
    target = sys.argv[1] if len(sys.argv) == 2 else ""
    # A `python` reward names only its file.
    is_file = target.endswith(".py")
    if not is_file and ":" not in target:
        sys.exit(__doc__)
    place, name = (target, "") if is_file else target.rsplit(":", 1)
    incoming, outgoing = private_pipes()
    requests, replies = os.fdopen(incoming, encoding="utf-8"), os.fdopen(outgoing, "w", encoding="utf-8")
    # Asynchronous clients stay bound to their first loop, so all calls share one.
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    if is_file:
        sys.addaudithook(DatabaseWatch(place))
    with Call("", replies).blamed():
        module = load(place)
    for count, line in enumerate(requests):
        request = json.loads(line)
        offered = arguments(request)
        calls = [Call(function, replies, is_first=count == 0) for function in request.get("functions", [name])]
        # As in TRL, plain functions run in order, and then the asynchronous ones together.
        for call in calls:
            call.start(module, offered)
        results = loop.run_until_complete(asyncio.gather(*(loop.create_task(it.finish()) for it in calls)))
        reply = {"results": results} if "functions" in request else results[0]
        print(json.dumps(reply), file=replies, flush=True)


if __name__ == "__main__":
    main()
