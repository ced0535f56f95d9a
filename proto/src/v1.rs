//! Generated messages and services.

#[allow(clippy::all, clippy::use_self, unreachable_pub, reason = "generated code")]
mod generated {
    tonic::include_proto!("fleetune.v1");
}

pub use generated::*;

// The rest adds the names of release 7ebb097.
#[doc(hidden)]
pub use generated::{
    ActiveAttempt as Held, Gpu as Card, GpuFamily as CardFamily, GpuLost as Gone,
    GpuVerdict as CardVerdict, MeasuredBatch as AsRun, OomRetry as Rung, OomRetryKind as RungKind,
    OutboardReply as OutlineReply, OutboardRequest as OutlineRequest, OwnerActive as OwnerThere,
};

/// Nested types of [`Availability`].
pub mod availability {
    #[doc(hidden)]
    pub use self::Reason as Closed;
    pub use super::generated::availability::*;
}

/// Nested types of [`Report`].
pub mod report {
    #[doc(hidden)]
    pub use self::Change as What;
    pub use super::generated::report::*;
}

#[doc(hidden)]
pub mod owner_there {
    pub use super::owner_active::Activity as Sign;
}
