//! Errors of requests, and their conversion to a gRPC status. The message tells a user what to do.
//! The code tells a client whether to retry.

use fleetune_proto::ConvertError;
use fleetune_scheduler::admit::AdmitError;
use fleetune_scheduler::state::Refusal;
use fleetune_shared::AgentName;
use thiserror::Error;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::raft::{MemberRefusal, ProposeError};
use fleetune_blobs::BlobError;

/// Header of the error that tells a member that it was removed.
pub(crate) const REMOVED: &str = "fleetune-removed";

#[derive(Debug, Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Blob(#[from] BlobError),
    #[error(transparent)]
    Convert(#[from] ConvertError),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The request exceeds a limit.
    #[error("{0}")]
    LimitExceeded(String),
    /// The request is valid, but data that it needs is missing.
    #[error("{0}")]
    Unready(String),
    /// Another running process has the agent's name and key.
    #[error(
        "agent `{0}` is connected from another machine or data folder with the same key, so one of the two is a copy; \
         start this one with another --name, or stop the other one"
    )]
    NameInUse(AgentName),
    /// The sender's session was replaced or ended.
    #[error("{0}")]
    Superseded(String),
    /// The client exceeded a time limit.
    #[error("{0}")]
    TooSlow(String),
    /// The sender is unknown.
    #[error("{0}")]
    Unauthenticated(String),
    /// The sender is known, and the request is not allowed.
    #[error("{0}")]
    Denied(String),
    /// The present members do not allow a change of them.
    #[error("{0}")]
    Members(String),
    /// The sender has another protocol number.
    #[error("{0}")]
    Version(String),
    #[error("the sender was removed from the fleet's coordinators")]
    Removed,
    /// Too few members answer, or the wrong ones.
    #[error("{0}")]
    Unavailable(String),
    #[error("too many requests of this kind are under way, try again")]
    Busy,
    #[error(
        "{0}; `fleetune job remove --failed` and `fleetune adapters remove JOB` free some (add --dry-run to see how much), running jobs continue and store their results once there is space"
    )]
    DiskFull(String),
    #[error("the coordinator is stopping")]
    Stopping,
    #[error("a defect in the coordinator: {0}")]
    Internal(String),
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Internal(error.to_string())
    }
}

impl From<AdmitError> for Error {
    fn from(error: AdmitError) -> Self {
        match error {
            AdmitError::Invalid(why) => Self::Invalid(why),
            AdmitError::TooLarge(why) => Self::LimitExceeded(why),
        }
    }
}

impl From<MemberRefusal> for Error {
    fn from(refusal: MemberRefusal) -> Self {
        Self::Members(refusal.to_string())
    }
}

impl Error {
    /// Returns the error for an agent that was never admitted, or is not any more.
    pub(crate) fn revoked(agent: &AgentName) -> Self {
        Self::Unauthenticated(format!(
            "agent `{agent}` has no access, or it was revoked; ask an admin for a join token (`fleetune token create \
             --agent`) and start the agent with --token"
        ))
    }

    /// Returns whether the same request can succeed later.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            // Only an upgrade helps.
            Self::Version(_) => false,
            Self::Propose(_) | Self::Busy | Self::DiskFull(_) | Self::Stopping => true,
            Self::Unavailable(_) => true,
            Self::TooSlow(_) | Self::Internal(_) | Self::Blob(BlobError::Io { .. }) => true,
            Self::Refused(_) | Self::Blob(_) | Self::Convert(_) | Self::Invalid(_) => false,
            Self::LimitExceeded(_)
            | Self::Unready(_)
            | Self::Superseded(_)
            | Self::NameInUse(_) => false,
            Self::Unauthenticated(_) | Self::Denied(_) | Self::Members(_) | Self::Removed => false,
        }
    }

    fn code(&self) -> Code {
        match self {
            Self::Refused(refusal) => match refusal {
                Refusal::UnknownJob(_)
                | Refusal::UnknownAgent(_)
                | Refusal::UnknownCheckpoint(_)
                | Refusal::UnknownSweep(_)
                | Refusal::UnknownPipeline(_) => Code::NotFound,
                Refusal::NameTaken(_) => Code::AlreadyExists,
                _ => Code::FailedPrecondition,
            },
            Self::Propose(ProposeError::DiskFull) => Code::ResourceExhausted,
            Self::Version(_) | Self::Members(_) => Code::FailedPrecondition,
            Self::Propose(_) | Self::Busy | Self::Stopping | Self::Unavailable(_) => {
                Code::Unavailable
            }
            Self::Blob(error) => match error {
                BlobError::Missing(_) => Code::NotFound,
                BlobError::Offset { .. } | BlobError::End { .. } | BlobError::Truncated { .. } => {
                    Code::OutOfRange
                }
                BlobError::Contended(_) => Code::Aborted,
                BlobError::Length { .. } | BlobError::Chunk(_) | BlobError::UploadId(_) => {
                    Code::InvalidArgument
                }
                BlobError::Mismatch { .. } | BlobError::Damaged(_) => Code::DataLoss,
                BlobError::Io { .. } => Code::Internal,
            },
            Self::Convert(_) | Self::Invalid(_) => Code::InvalidArgument,
            Self::LimitExceeded(_) | Self::DiskFull(_) => Code::ResourceExhausted,
            Self::NameInUse(_) => Code::AlreadyExists,
            Self::Unauthenticated(_) => Code::Unauthenticated,
            Self::Denied(_) | Self::Removed => Code::PermissionDenied,
            // The client uploads the missing files and retries.
            Self::Unready(_) => Code::NotFound,
            Self::Superseded(_) => Code::Aborted,
            Self::TooSlow(_) => Code::DeadlineExceeded,
            Self::Internal(_) => Code::Internal,
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let code = error.code();
        if code == Code::Internal {
            tracing::error!(%error, "a request failed");
        }
        let mut status = Self::new(code, error.to_string());
        if matches!(error, Error::Removed) {
            status.metadata_mut().insert(REMOVED, MetadataValue::from_static("true"));
        }
        status
    }
}
