"""A Slurm cluster of one node, whose eight GPUs are declared and whose jobs run without control groups."""

import os
from pathlib import Path

from machine import HOST, WORK, Account, replace_file, wait_for

FOLDER = WORK / "slurm"
CONFIGURATION = {
    "slurm.conf": f"""
        ClusterName=lab
        SlurmctldHost={HOST}
        SlurmUser=root
        AuthInfo=socket={FOLDER}/munge.socket
        StateSaveLocation={FOLDER}/state
        SlurmdSpoolDir={FOLDER}/spool
        ProctrackType=proctrack/linuxproc
        SelectType=select/cons_tres
        SelectTypeParameters=CR_Core_Memory
        SchedulerParameters=batch_sched_delay=0,sched_interval=1
        MessageTimeout=60
        MinJobAge=3600
        SlurmdParameters=config_overrides
        GresTypes=gpu
        NodeName={HOST} CPUs=32 RealMemory=262144 Gres=gpu:8
        PartitionName=large Nodes=ALL Default=YES
        PartitionName=small Nodes=ALL
    """,
    # Slurm wants a device file for each GPU.
    "gres.conf": f"Name=gpu File={FOLDER}/gpu[0-7]",
    "cgroup.conf": "CgroupPlugin=cgroup/v1",
}


def start_slurm(root: Account) -> Account:
    """Starts the daemons, and returns an ordinary user of the cluster."""
    ann = Account("ann", 61000, {"USER": "ann"})
    replace_file("/etc/passwd", f"ann:x:{ann.uid}:{ann.uid}::{ann.home}:/bin/sh\n" + Path("/etc/passwd").read_text())
    replace_file("/etc/group", f"ann:x:{ann.uid}:\n" + Path("/etc/group").read_text())
    for account in (root, ann):
        account.variables["SLURM_CONF"] = str(FOLDER / "slurm.conf")
    (FOLDER / "spool").mkdir(parents=True)
    for name, text in CONFIGURATION.items():
        (FOLDER / name).write_text("".join(line.strip() + "\n" for line in text.splitlines()))
    for number in range(8):
        (FOLDER / f"gpu{number}").symlink_to("/dev/null")
    key = FOLDER / "munge.key-file"
    key.touch(mode=0o600)
    key.write_bytes(os.urandom(128))
    files = (f"--{it}={FOLDER}/munge.{it}" for it in ("socket", "key-file", "pid-file", "seed-file", "log-file"))
    root.start("munged", "munged", "--foreground", *files)
    wait_for("munge", (FOLDER / "munge.socket").exists)
    root.start("slurmctld", "slurmctld", "-D")
    root.start("slurmd", "slurmd", "-D")
    wait_for("an idle node", lambda: "idle" in ann.attempt("sinfo", "--noheader").stdout)
    return ann
