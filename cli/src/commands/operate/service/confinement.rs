//! Settings that confine a service, and that keep an agent behind the work of its machine's owner.
//!
//! `tests/packaging/run units` compares the filter with the system calls of a job. These settings
//! are absent on purpose:
//!
//! | setting | would break |
//! |---|---|
//! | `ProcSubset` | `/proc/meminfo`, `/proc/interrupts` (the owner's input), `/proc/driver/nvidia` |
//! | `MemoryDenyWriteExecute` | rewards and receivers in languages with a JIT compiler |
//! | `SystemCallFilter=~@resources` | the resource limits of trainers and of the preflight |
//! | `DeviceAllow` | GPUs, whose device classes are named differently by each driver generation |
//! | `NoNewPrivileges` for a user | `nvidia-modprobe`, which is setuid; every filter implies it |

use super::options::Part;
use super::unit::{Account, Unit};

/// Settings of every service of the machine.
const SYSTEM: &str = "\
NoNewPrivileges=yes
CapabilityBoundingSet=
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
ProtectControlGroups=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
";

/// Limits on system calls. A reward command may need others, to build a sandbox of its own.
const SYSTEM_CALLS: &str = "\
ProtectHostname=yes
RestrictNamespaces=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
# Child processes confine themselves further.
SystemCallFilter=seccomp landlock_create_ruleset landlock_add_rule landlock_restrict_self
";

const TRACING: &str = "\
# The agent traces the processes of Python rewards.
SystemCallFilter=ptrace
";

/// Settings that an agent cannot have. It looks for the owner's programs in `/proc`, and
/// `ProtectClock` closes all devices in older versions of systemd (systemd PR 25075).
const WITHOUT_GPU: &str = "\
PrivateDevices=yes
ProtectClock=yes
ProtectProc=invisible
";

/// Priority of an agent. That for the disk stays, since a job must write its checkpoint to leave.
const BACKGROUND: &str = "\
# The owner's programs get the CPU first.
Nice=10
CPUWeight=20
";

const BESIDE_USERS: &str = "\
# A weight counts among siblings, and user.slice is a child of the root slice.
Slice=-.slice
";

/// Returns the lines for the section `[Service]`.
pub(super) fn confinement(unit: &Unit) -> String {
    let is_system = matches!(unit.account, Account::Dynamic { .. });
    let has_agent = unit.part != Part::Coordinator;
    let groups = [
        (is_system, SYSTEM),
        (is_system && !unit.runs_programs, SYSTEM_CALLS),
        (is_system && !unit.runs_programs && unit.runs_python, TRACING),
        (is_system && !has_agent, WITHOUT_GPU),
        (has_agent, BACKGROUND),
        (is_system && has_agent, BESIDE_USERS),
    ];
    groups.into_iter().filter_map(|(applies, lines)| applies.then_some(lines)).collect()
}
