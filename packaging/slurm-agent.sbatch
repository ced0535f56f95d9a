#!/bin/bash
# Lends the GPU of a Slurm allocation to a fleet.
# `fleetune docs slurm-and-kubernetes#slurm` says how to submit it. Its arguments go to `fleetune agent`.
# Each task is an agent slurm-USER-CLUSTER-N, with the next free N if a running agent has that of the task.
# A home folder keeps the names with which it first joined a fleet with tokens.
# It ends after 5 minutes without a job, or after the time in FLEETUNE_EXIT_AFTER_IDLE or --exit-after-idle.
# It uses the GPU in CUDA_VISIBLE_DEVICES, and logs to slurm-JOBID_TASK.out.
# Models stay in fleetune-NAME below FLEETUNE_SCRATCH, SLURM_TMPDIR, TMPDIR or /tmp, whichever is set
# first. That folder is kept for the next allocation, and can be deleted when its agent has ended.
#SBATCH --job-name=fleetune-agent
#SBATCH --gres=gpu:1
#SBATCH --cpus-per-task=4
# Slurm refuses --mem-per-cpu and --mem-per-gpu beside this line; delete it to use them by hand.
#SBATCH --mem=32G
#SBATCH --time=08:00:00
# A requeued task keeps its earlier log.
#SBATCH --open-mode=append
# Two minutes before the end: enough to write a checkpoint and upload it.
#SBATCH --signal=B:TERM@120

set -eu
: "${FLEETUNE_JOIN:?set it to the address of the coordinator, such as gpu-box:7070}"
umask 077

# Takes a lock, or returns 1 if another process holds it. Any other error ends the script.
try_lock() {
    flock --nonblock --conflict-exit-code 100 "$1" && return
    [ $? = 100 ] || exit 1
    return 1
}

# Succeeds if the agent of this folder has a key and a certificate.
has_joined() {
    local certificate
    for certificate in "$1"/fleet.json "$1"/gpus/*/fleet.json; do
        [ -f "$certificate" ] && [ -s "$1/agent.key" ] && return
    done
    return 1
}

# The folder of the lowest name that has joined, if any.
agents=~/.fleetune-slurm
joined=''
mapfile -t owners < <(printf '%s\n' "$agents"/slurm-* | sort -V)
for owner in "${owners[@]}"; do
    if has_joined "$owner"; then
        joined=$owner
        break
    fi
done

if [ -n "$joined" ]; then
    # Its key admits only names that differ in the last number.
    stem=$(basename "${joined%-*}")
else
    # One login may exist on several clusters, each with a home folder and a key of its own.
    wanted=$SLURM_JOB_USER${SLURM_CLUSTER_NAME:+-$SLURM_CLUSTER_NAME}
    # A text that is too long for a name, or has other characters, stays unique by its checksum.
    valid=$(printf %s "$wanted" | LC_ALL=C tr -c 'A-Za-z0-9_.-' _)
    if [ "$valid" != "$wanted" ] || [ ${#valid} -gt 52 ]; then
        checksum=$(cksum <<<"$wanted")
        valid=${valid:0:36}.${checksum%% *}
    fi
    stem=slurm-$valid
fi

# Takes the first name that no running agent has.
for ((number = ${SLURM_ARRAY_TASK_ID:-1}; ; number++)); do
    name=$stem-$number
    folder=$agents/$name
    mkdir -p "$folder"
    exec 9>>"$folder/slurm.lock"
    if try_lock 9 && try_lock 8 8>>"$folder/agent.lock"; then break; fi
done

# A key that has joined can take further names after its token has expired. So a name without a
# certificate takes the key of the lowest name that has one, and the first names share a new key.
key=${joined:+$joined/agent.key}
if has_joined "$folder"; then key=$folder/agent.key; fi
if [ -z "$key" ] && [ ! -s "$folder/agent.key" ]; then
    key=$agents/first.key
    exec 7>>"$key"
    flock 7
    [ -s "$key" ] || cat /proc/sys/kernel/random/uuid >&7
    exec 7>&-
fi
if [ -n "$key" ] && [ "$key" != "$folder/agent.key" ]; then
    cp "$key" "$folder/agent.key.new"
    mv "$folder/agent.key.new" "$folder/agent.key"
fi

# Models and running jobs go to the node's disk. The home folder keeps the agent's certificate.
scratch=$(realpath "${FLEETUNE_SCRATCH:-${SLURM_TMPDIR:-${TMPDIR:-/tmp}}}")/fleetune-$name
mkdir -p "$scratch"
if [ -L "$scratch" ] || [ ! -O "$scratch" ]; then
    echo "error: $scratch is not a folder of yours; set FLEETUNE_SCRATCH to another place" >&2
    exit 1
fi
# An earlier version of this script may have left a result that is not delivered yet.
if [ -d "$folder/attempts" ] && [ ! -L "$folder/attempts" ]; then
    # A job that was killed may have left read-only folders.
    find "$folder/attempts" -type d ! -perm -700 -exec chmod u+rwx {} \;
    cp -R "$folder/attempts" "$scratch/"
fi
for part in blobs attempts; do
    mkdir -p "$scratch/$part"
    rm -rf "${folder:?}/$part"
    ln -s "$scratch/$part" "$folder/$part"
done

if [ -r ~/.fleetune-join-token ]; then
    FLEETUNE_JOIN_TOKEN=$(cat ~/.fleetune-join-token)
    export FLEETUNE_JOIN_TOKEN
fi
# The agent replaces the shell, so it gets Slurm's signal.
exec fleetune agent --join "$FLEETUNE_JOIN" --name "$name" --data-dir "$folder" \
    --exit-after-idle "${FLEETUNE_EXIT_AFTER_IDLE:-5m}" "$@"
