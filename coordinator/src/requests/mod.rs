//! Handling of users' requests that does not depend on the transport. The gRPC services and the web
//! page both call it.

mod admission;
pub(crate) mod agent_histories;
pub(crate) mod answers;
pub(crate) mod baselines;
pub(crate) mod bookings;
mod caller;
pub(crate) mod comparison;
pub(crate) mod control;
mod demand;
pub(crate) mod group_stops;
mod identity;
pub(crate) mod model_card;
pub(crate) mod model_owners;
pub(crate) mod once;
pub(crate) mod pipelines;
pub(crate) mod preflight;
mod public;
pub(crate) mod reference;
mod secrets;
pub(crate) mod shares;
pub(crate) mod submission;
pub(crate) mod sweep_control;
pub(crate) mod sweeps;
mod uploads;
pub(crate) mod views;

pub(crate) use admission::owner_of;
pub(crate) use caller::Caller;
pub(crate) use identity::{Identity, Proof, admission_id};
pub(crate) use views::Views;
