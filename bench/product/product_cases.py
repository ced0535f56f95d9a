"""The commands and requests of the benchmark in their order, and the commands that it leaves out."""

import re
from pathlib import Path
from typing import NamedTuple

from inputs import JOBS, LAYERS, ROWS, TEST_ROWS


class Input(NamedTuple):
    """What grows tenfold, and the file that a command must read at least once."""

    usual: str
    file: str | None = None


NONE = Input("")
LABELS, ANSWERS, PAIRS = (Input(f"{ROWS:,} rows", f"{name}.csv") for name in ("labels", "answers", "pairs"))
WEIGHTS = Input(f"{LAYERS} layers", "model/model.safetensors")
TESTED = Input(f"{TEST_ROWS} rows", "small/model.safetensors")
FLEET = Input(f"{JOBS:,} jobs")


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
    TEMPLATE,
    FINISHED,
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
    *of(TESTED, """
        eval small --data test.csv --recipe labels.yaml --answers answers.jsonl
        answers answers.jsonl
    """),
]

# The agent runs these. The first job finds an empty cache, and the second follows it.
TRAINING = of(WEIGHTS, """
    submit short.json --wait
    job clone 1 --set seed=1 --wait
    sweep small-sweep.json --wait
    sweep extend small --set learning_rate=[3e-4] --wait
    adapters pull 1 --out pulled
    model register 1 nouns --alias prod
    model register 2 nouns
    pipeline pipeline.json --wait
""")

# The agent is paused, and the sweeps `large-N` wait. `{waiting}` is their first trial.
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
    job logs 1
    job metrics 1
    job plot 1 2 --out jobs.svg
    job wait 1
    job tag 1 kept
    job note 1 first
    job priority {waiting} 1
    job cancel {last}
    job retry {last}
    submit short.json
    compare 1 2
    compare 1-{last}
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
    python -c 'import fleetune; fleetune.Fleet().jobs()'
    python -c 'import fleetune; fleetune.Fleet().job(1).metrics()'
    python -c 'import fleetune; fleetune.Fleet().plan("short.json")'
    coordinator backup backup
    coordinator verify backup
    coordinator restore backup --data-dir restored
    coordinator scrub
""")

ROUTES = of(FLEET, """
    GET /health
    GET /metrics
    GET /api/fleet
    GET /api/jobs
    GET /api/jobs/1
    GET /api/jobs/{waiting}
    GET /api/compare?sweep=large-0
    GET /api/sweeps
    GET /api/sweeps/large-0
    GET /api/results
    GET /api/registry
""")

# Requests to `serve`, each with its body.
OPENAI = [
    Case("GET /v1/models", WEIGHTS),
    Case("POST /tokenize", WEIGHTS, '{"prompt": "Hello"}'),
    Case("POST /v1/completions", WEIGHTS, '{"prompt": "Hello", "max_tokens": 8}'),
    Case("POST /v1/chat/completions", WEIGHTS, '{"messages": [{"role": "user", "content": "Hello"}], "max_tokens": 8}'),
    Case("POST /v1/responses", WEIGHTS, '{"input": "Hello", "max_output_tokens": 16}'),
]

SERVE = "serve run --listen 127.0.0.1:{port} --api-key {key} --no-fleet"
# They are measured while they wait, beside `up`.
WAITING = ["job wait {waiting}", "sweep wait large-0", "top"]

REMOVAL = of(FLEET, """
    sweep cancel large-0
    sweep remove large-0 --yes
    model remove nouns@1 --yes
    adapters remove 2 --yes
    job remove 1 --yes
    pipeline remove chain --yes
    coordinator gc
    agent pause {agent}
    agent resume {agent}
""")

LEFT_OUT = {
    "the process of `up` holds it": ["coordinator", "agent"],
    "it changes the machine or its login": ["service install", "service uninstall", "service status", "service logs", "login", "logout"],
    "it needs a fleet with tokens and several users": ["token create", "token list", "token revoke", "job share", "model transfer"],
    "it needs several coordinators, or a lost agent": ["coordinator remove", "coordinator transfer", "coordinator recover", "agent remove"],
    "it needs an agent that takes bookings": ["book", "booking show", "booking wait", "booking cancel"],
    "it needs Slurm": ["autoscale slurm"],
    "it waits for trainings or evaluations, which other rows measure": [
        "demo", "job stop", "job resume", "sweep stop", "sweep retry", "pipeline stop", "pipeline cancel", "model promote",
    ],
    "it is a measurement itself": ["bench", "selftest"],
    "`bench/loop` measures it": ["loop"],
}


def without_row() -> list[str]:
    """Returns the commands of the reference that have neither a row nor a reason."""
    reference = (Path(__file__).resolve().parents[2] / "docs/reference/cli.md").read_text()
    usages = re.findall(r"^#+ fleetune (.+)\n(?s:.*?)^```text\n(.*)", reference, re.MULTILINE)
    commands = [name for name, usage in usages if not usage.endswith("COMMAND>") and name != "adapters"]
    lines = ["up", SERVE, *WAITING, *(it.line for it in [INIT, *LOCAL, *TRAINING, *QUEUED, *REMOVAL])]
    measured = {max((it for it in commands if f"{line} ".startswith(f"{it} ")), key=len, default="") for line in lines}
    return [it for it in commands if it not in measured and not any(it in names for names in LEFT_OUT.values())]
