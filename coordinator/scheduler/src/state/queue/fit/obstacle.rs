//! Reasons why a job does not fit a GPU.

use fleetune_shared::view::Verdict;
use fleetune_shared::{ByteSize, format_duration};

use crate::state::{Agent, ResourceRequest};

/// The first rule that keeps a job from a GPU, in the order of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The GPU lacks a label, the model or the compute capability that the job asks for.
    Requirements,
    /// The agent has declined the job, as it does if its GPU computes a needed kernel wrongly.
    Declined,
    /// The machine has too little memory, even with the whole GPU for the job.
    HostTooSmall {
        /// Host memory of the job.
        needed: ByteSize,
        /// Memory of the machine.
        total: ByteSize,
    },
    /// The driver locks too little host memory, as under WSL2.
    CannotLock {
        /// Page-locked memory of the job.
        needed: ByteSize,
        /// Limit that the agent has measured.
        lockable: ByteSize,
    },
    /// The empty GPU has too little memory.
    TooSmall,
    /// The agent's owner does not allow the job's rewards or tools.
    Rewards,
    /// The agent has another protocol number. The job waits for an upgrade.
    Version,
    /// Other programs on the GPU make the job stream more than the driver locks.
    LockBesidePrograms {
        /// Page-locked memory of the job.
        needed: ByteSize,
        /// Limit that the agent has measured.
        lockable: ByteSize,
    },
    /// After machine faults, the agent gets one job at a time.
    Probation,
    /// An attempt of the job has failed on the agent.
    Avoided {
        /// Time for which other agents are still preferred.
        for_ms: u64,
    },
    /// Other programs use the machine's memory, or so much of the GPU's that the job would stream too much.
    HostBesidePrograms {
        /// Host memory of the job.
        needed: ByteSize,
        /// Host memory of other programs.
        programs: ByteSize,
        /// Memory of the machine.
        total: ByteSize,
    },
    /// Other jobs leave too little memory of the machine.
    HostHeld {
        /// Host memory of the job.
        needed: ByteSize,
        /// Host memory that other jobs hold or wait for.
        held: ByteSize,
        /// Host memory of other programs.
        programs: ByteSize,
        /// Memory of the machine.
        total: ByteSize,
    },
    /// Other jobs or programs leave too little memory of the GPU.
    Busy,
    /// The GPU runs another job with the same anti-affinity label.
    AntiAffinity,
    /// The GPU has as many jobs as it takes.
    Full,
}

impl Obstacle {
    /// Returns its word in views.
    pub(crate) fn verdict(self) -> Verdict {
        match self {
            Self::Requirements
            | Self::Declined
            | Self::HostTooSmall { .. }
            | Self::CannotLock { .. }
            | Self::Rewards => Verdict::Unsuitable,
            Self::TooSmall => Verdict::TooSmall,
            Self::Version
            | Self::LockBesidePrograms { .. }
            | Self::Probation
            | Self::Avoided { .. }
            | Self::HostBesidePrograms { .. }
            | Self::HostHeld { .. } => Verdict::Unavailable,
            Self::Busy => Verdict::Busy,
            Self::AntiAffinity | Self::Full => Verdict::Full,
        }
    }

    /// Returns whether the machine's memory or software is the cause, and not the job's own demands.
    pub(crate) fn is_of_machine(self) -> bool {
        matches!(self, Self::Declined | Self::HostTooSmall { .. } | Self::CannotLock { .. })
    }

    /// Describes the obstacle of a request on an agent; `None` where the GPU's numbers tell it. The text of
    /// a lasting obstacle continues the agent's name, as in "`desk` lacks the label large".
    pub(crate) fn reason(self, request: &ResourceRequest, agent: &Agent) -> Option<String> {
        Some(match self {
            Self::Requirements => request.unmet_by(agent)?,
            Self::Declined => agent.why_declined(),
            Self::Version => agent.needed_upgrade()?,
            Self::HostTooSmall { needed, total } => {
                format!("has {total} of host memory, the job needs {needed}")
            }
            Self::CannotLock { needed, lockable } => {
                format!("can lock only {lockable} of host memory, the job locks {needed}")
            }
            Self::LockBesidePrograms { needed, lockable } => format!(
                "beside the other programs on its GPU the job locks {needed} of host memory, and the \
                 driver allows {lockable}"
            ),
            Self::Rewards => format!(
                "does not allow the job's rewards or tools; its owner can start it with {}",
                request.missing_flags(agent)?
            ),
            Self::Probation => {
                "after machine faults it gets one job at a time until one makes progress".into()
            }
            Self::Avoided { for_ms } => format!(
                "an attempt at this job failed there: other agents are preferred for {}",
                format_duration(for_ms)
            ),
            Self::HostBesidePrograms { needed, programs: ByteSize(0), total } => format!(
                "beside the other programs on its GPU the job needs {needed} of host memory, and the \
                 machine has {total}"
            ),
            Self::HostBesidePrograms { needed, programs, total } => format!(
                "the job needs {needed} of host memory, and other programs use {programs} of the \
                 machine's {total}"
            ),
            Self::HostHeld { needed, held, programs, total } => {
                let beside =
                    (programs.0 > 0).then(|| format!(", beside {programs} of other programs"));
                format!(
                    "the job needs {needed} of host memory, and other jobs hold {held} of the machine's \
                     {total}{}",
                    beside.unwrap_or_default()
                )
            }
            Self::AntiAffinity => format!("runs another job of `{}`", request.anti_affinity()?),
            Self::TooSmall | Self::Busy | Self::Full => return None,
        })
    }
}
