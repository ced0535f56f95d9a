# `just` lists these. `verify` only reads; `fix` only formats and applies lints.

default:
    @just --list

# Format, lints and the quick tier of tests.
verify:
    .ci/run format lints
    cargo test --workspace

# Both tiers of tests. docs/contributing/testing.md lists what they need.
test-all:
    .ci/run tests optimised

# Formats, and applies what clippy can apply by itself.
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --fix --allow-dirty

# Rewrites the parts of docs/reference that come from the code.
reference:
    FLEETUNE_FREEZE=1 cargo test -p fleetune --lib the_committed_pages_are_current

# The main job on embedded defaults.
demo *ARGS:
    cargo run -- demo {{ARGS}}

# The real model of the parity tests and benchmarks.
fetch-smollm2:
    scripts/fetch-smollm2

# The leaf operations against what this machine could do at most; FILTER picks some of them.
bench-ops *FILTER:
    cargo bench --workspace --bench ops -- {{FILTER}}

# Short jobs per second through a fleet of 200 agent processes on this machine; docs/contributing/benchmark-methods.md has the method.
bench-fleet *ARGS:
    cargo bench --workspace --bench fleet -- {{ARGS}}

# Elections, and commands a second beside etcd; docs/contributing/benchmark-methods.md has the method.
bench-cluster *ARGS:
    cargo bench -p fleetune-coordinator --bench cluster -- {{ARGS}}

# Time that the check of the account adds to a connection on loopback.
bench-account:
    cargo bench --profile dev -p fleetune-loopback --bench account

# Models of 1B to 13B parameters through a fleet of GPUs that allocate but do not compute; needs a C++ compiler.
bench-full-size *PARTS:
    cargo bench --workspace --bench full_size -- {{PARTS}}

# Whole steps beside TRL, torch + peft and torch.compile (about 6 GB of Python, once); --quick has one round of few steps.
bench-peers *ARGS:
    cargo build --release
    bench/peers/setup
    bench/peers/compare {{ARGS}}

# GRPO beside TRL's GRPOTrainer; docs/contributing/benchmark-methods.md has the method.
bench-grpo *ARGS:
    cargo build --release
    bench/peers/setup
    bench/peers/compare-grpo {{ARGS}}

# `fleetune serve` beside llama.cpp's server; docs/contributing/benchmark-methods.md has the method.
bench-serving *ARGS:
    cargo build --release
    bench/serving/setup
    bench/serving/compare {{ARGS}}

# CPU time of `data check` beside the `tokenizers` library; MODEL is the folder of SmolLM2-135M-Instruct.
bench-data MODEL *ARGS:
    cargo build --release
    bench/peers/setup
    "${FLEETUNE_PEERS:-$HOME/.cache/fleetune-peers}/venv/bin/python" bench/data-check {{MODEL}} target/release/fleetune {{ARGS}}

# Kills coordinator, agent and trainer at random moments, RUNS times each.
chaos RUNS="20":
    FLEETUNE_CHAOS_RUNS={{RUNS}} cargo test -p fleetune-tests chaos:: -- --include-ignored --nocapture --skip rounds:: --skip host_faults::

# ROUNDS of faults in fleets of three and of five coordinators; SIZE is three or five. Needs iproute2, libfaketime and namespaces.
chaos-cluster ROUNDS="200" SIZE="":
    FLEETUNE_CHAOS_ROUNDS={{ROUNDS}} cargo test -p fleetune-tests -- --ignored --nocapture rounds::{{SIZE}}

# Compiles the GPU kernels that the binary embeds. Needs python3 and no GPU.
kernels:
    scripts/compile-kernels

# Trains behind a stand-in for NVIDIA's driver, which runs the GPU kernels on the CPU: all reference curves, or TESTS.
test-gpu *TESTS:
    scripts/test-behind-stand-in {{TESTS}}

# Interprets the PTX of the GPU kernels, and searches for races.
test-ptx *ARGS:
    cargo build
    tests/ptx/run {{ARGS}}

# Removes each barrier from the GPU kernels in turn and checks that the self-test notices it.
barriers:
    scripts/remove-barriers

# Opens our adapters in PEFT, and our exports in llama.cpp and Ollama.
interop:
    tests/interop/run

# Licences, advisories, sources (needs cargo-deny).
deny:
    cargo deny check
