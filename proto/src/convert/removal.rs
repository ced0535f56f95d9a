//! Conversions for the removal of jobs.

use fleetune_shared::{JobId, JobSelection, Removal};

use super::{ConvertError, Field, convert_struct, enumeration};
use crate::v1;

impl From<JobSelection> for v1::RemoveRequest {
    fn from(selection: JobSelection) -> Self {
        Self {
            jobs: selection.jobs.iter().map(|job| job.0).collect(),
            sweep: selection.sweep,
            phases: selection.phases.iter().map(|p| v1::JobPhase::from(*p).into()).collect(),
            ended_before_ms: selection.ended_before_ms,
            dry_run: false,
        }
    }
}

impl TryFrom<v1::RemoveRequest> for JobSelection {
    type Error = ConvertError;
    fn try_from(request: v1::RemoveRequest) -> Result<Self, ConvertError> {
        let phase = |number| enumeration::<v1::JobPhase, _>("phases", number);
        let selection = Self {
            jobs: request.jobs.into_iter().map(JobId).collect(),
            sweep: request.sweep,
            phases: request.phases.into_iter().map(phase).collect::<Result<_, _>>()?,
            // The coordinator sets it for an identified caller.
            user: None,
            ended_before_ms: request.ended_before_ms,
        };
        if selection == Self::default() {
            return Err(ConvertError::new("is empty, expected jobs or a criterion")).field("jobs");
        }
        Ok(selection)
    }
}

convert_struct! { infallible Removal, RemoveReply: jobs, bytes_freed }
