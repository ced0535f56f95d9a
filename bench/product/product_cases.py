"""The commands and requests of the benchmark in their order, and the commands that it leaves out."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import floors
from inputs import JOBS, LAYERS, ROWS, TEST_ROWS


class Input(NamedTuple):
    """What grows tenfold, and the work on a file that a command cannot avoid."""

    usual: str
    file: str | None = None
    # `None` where no floor is known.
    floor: Callable[[Path], float] | None = floors.hashing


NONE = Input("")
LABELS, ANSWERS, PAIRS = (Input(f"{ROWS:,} rows", f"{name}.csv", floors.tokenising) for name in ("labels", "answers", "pairs"))
WEIGHTS = Input(f"{LAYERS} layers", "model/model.safetensors")
TESTED = Input(f"{TEST_ROWS} rows", "test.csv", floors.forward_pass)
FLEET = Input(f"{JOBS:,} jobs")
IDLE, SERVED, SCORED = (Input(it.usual, floor=None) for it in (FLEET, WEIGHTS, TESTED))


class Case(NamedTuple):
    line: str
    input: Input
    # The standard input.
    typed: str = ""


def of(kind: Input, lines: str) -> list[Case]:
    return [Case(line.strip(), kind) for line in lines.strip().splitlines()]


INIT = Case("init model labels.csv --out labels.yaml --json", LABELS)
TEMPLATE, FINISHED = Case("data check labels.yaml", LABELS), Case("data check finished.json", LABELS)

LOCAL = [
    *of(NONE, """
        --version
        example examples
        docs sweeps
        schema
        reward-script
        completions bash
        import axolotl.yaml --allow-differences
        estimate labels.yaml
        doctor
    """),
    *of(LABELS, """
        train labels.yaml --preview 2
        submit labels.yaml --dry-run
    """),
    *of(ANSWERS, """
        init model answers.csv --sweep --out answers.yaml
        data check answers.yaml
        sweep answers.yaml --dry-run
    """),
    *of(PAIRS, """
        init model pairs.csv --out pairs.yaml
        data check pairs.yaml
    """),
    *of(WEIGHTS, """
        train short.json --out run
        train short.json --out other --set seed=1
        adapters show run
        adapters card run
        adapters publish run --out published --base-model org/base
        adapters combine run other --out combined
        merge run --out merged
        merge-models merge.yaml --out mixed
        export run --out model.gguf
        generate run Hello --max-new-tokens 8
        eval run --data fixed.csv
    """),
    Case("chat run --max-new-tokens 8", WEIGHTS, "Hello\n"),
    Case("eval small --data test.csv --recipe labels.yaml --answers answers.jsonl", TESTED),
    Case("answers answers.jsonl", SCORED),
]

# The agent runs these. The job `{first}` finds an empty cache, and `{second}` follows it.
TRAINING = of(WEIGHTS, """
    submit short.json --wait
    job clone {first} --set seed=1 --wait
    sweep small-sweep.json --wait
    sweep extend small --set learning_rate=[3e-4] --wait
    adapters pull {first} --out pulled
    model register {first} nouns --alias prod
    model register {second} nouns
    model promote nouns@2 staging --no-worse-on fixed.csv
    pipeline pipeline.json --wait
""")

LONG = "submit short.json --set model_name_or_path=small --set max_steps=10000"
# The last job is `LONG`, and has taken a step.
STOPS = of(FLEET, """
    job stop last
    job wait last
    job resume last
    job cancel last
""")

# Trials of `init`'s recipe with a step of one row. The agent has their model, and for the second it has run the first.
TRIAL = "submit labels.yaml --set model_name_or_path=small --set per_device_train_batch_size=1"
STARTS = {
    Case("assignment to the first step, with the files", LABELS): TRIAL,
    Case("assignment to the first step, after a sibling", LABELS): f"{TRIAL} --set learning_rate=1e-4",
}

# The agent `spare` takes bookings.
BOOKINGS = of(FLEET, """
    book 1h
    booking wait 1
    booking show 1
    booking cancel 1
""")
REMOVE_AGENT = Case("agent remove spare", FLEET)

# The agent is paused. Beside the ended jobs, as many trials of the sweeps `large-N` are to come. `{waiting}` is the first.
QUEUED = of(FLEET, """
    whoami
    env
    limits
    limits set --default --max-gpus 8
    limits clear --default
    usage
    demand
    agent list
    agent show {agent}
    agent history
    agent drain {agent}
    agent drain {agent} --undo
    coordinator members
    coordinator du --by-user
    booking list
    job list
    job list --all
    job show 1
    job show {waiting}
    job explain {waiting}
    job explain {last}
    job logs {first}
    job metrics 1
    job plot 1 2 --out jobs.svg
    job wait 1
    job tag {first} kept
    job note {first} first
    job priority {waiting} 1
    submit short.json
    compare 1 2
    compare stored
    compare 1-{three_tenths}
    sweep list
    sweep show large-0
    sweep logs small
    sweep wait small
    sweep best small
    sweep plot small --out sweep.svg
    sweep pause large-0
    sweep resume large-0
    sweep priority large-0 1
    sweep concurrency large-0 4
    pipeline list
    pipeline show chain
    pipeline logs chain
    pipeline wait chain
    adapters list
    model list
    model show nouns
    model alias nouns@2 prod
    token create --user other
    token list
    job share {first} --with other
    python -c 'import fleetune; fleetune.Fleet().jobs()'
    python -c 'import fleetune; fleetune.Fleet().job(1).metrics()'
    python -c 'import fleetune; fleetune.Fleet().plan("short.json")'
    coordinator backup backup
    coordinator verify backup
    coordinator restore backup --data-dir restored
    coordinator scrub
""")

# It checks the rows of the cancelled `TRIAL`.
RETRY = Case("job retry {cancelled}", LABELS)

ROUTES = of(FLEET, """
    GET /health
    GET /metrics
    GET /api/fleet
    GET /api/jobs
    GET /api/jobs/1
    GET /api/jobs/{waiting}
    GET /api/compare?sweep=stored
    GET /api/sweeps
    GET /api/sweeps/large-0
    GET /api/results
    GET /api/registry
""")

# Requests to `serve`, each with its body.
OPENAI = [
    Case("GET /v1/models", SERVED),
    Case("POST /tokenize", SERVED, '{"prompt": "Hello"}'),
    Case("POST /v1/completions", SERVED, '{"prompt": "Hello", "max_tokens": 8}'),
    Case("POST /v1/chat/completions", SERVED, '{"messages": [{"role": "user", "content": "Hello"}], "max_tokens": 8}'),
    Case("POST /v1/responses", SERVED, '{"input": "Hello", "max_output_tokens": 16}'),
]

SERVE = "serve run --listen 127.0.0.1:{port} --api-key {key} --no-fleet"
# They are measured while they wait.
WAITING = ["job wait {waiting}", "sweep wait large-0"]
TOP = "top"

REMOVAL = of(FLEET, """
    job cancel {waiting}
    sweep retry large-0
    sweep cancel large-0
    sweep remove large-0 --yes
    model remove nouns@1 --yes
    adapters remove {second} --yes
    job remove {first} --yes
    pipeline remove chain --yes
    pipeline pipeline.json --name stopped
    pipeline stop stopped
    pipeline pipeline.json --name cancelled
    pipeline cancel cancelled
    sweep small-sweep.json --name stopped-sweep
    sweep stop stopped-sweep
    model transfer nouns other
    coordinator gc
    token revoke --user other
    login {address} --token {token}
    logout
    agent pause {agent}
    agent resume {agent}
""")

LEFT_OUT = {
    "the process of `up` holds it": ["coordinator", "agent"],
    "it changes the machine": ["service install", "service uninstall", "service status", "service logs"],
    "it needs several coordinators, whose elections `just bench-cluster` measures": ["coordinator remove", "coordinator transfer", "coordinator recover"],
    "it needs Slurm": ["autoscale slurm"],
    "it is a script of commands that have rows": ["demo"],
    "it is a measurement itself": ["bench", "selftest"],
    "`bench/loop` measures it": ["loop"],
}


def without_row() -> list[str]:
    """Returns the commands of the reference that have neither a row nor a reason."""
    reference = (Path(__file__).resolve().parents[2] / "docs/reference/cli.md").read_text()
    usages = re.findall(r"^#+ fleetune (.+)\n(?s:.*?)^```text\n(.*)", reference, re.MULTILINE)
    commands = [name for name, usage in usages if not usage.endswith("COMMAND>") and name != "adapters"]
    lines = ["up", SERVE, *WAITING, TOP, *(it.line for it in [INIT, TEMPLATE, FINISHED, *LOCAL, *TRAINING, *STOPS, *BOOKINGS, REMOVE_AGENT, *QUEUED, RETRY, *REMOVAL])]
    measured = {max((it for it in commands if f"{line} ".startswith(f"{it} ")), key=len, default="") for line in lines}
    return [it for it in commands if it not in measured and not any(it in names for names in LEFT_OUT.values())]
