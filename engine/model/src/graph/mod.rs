//! The passes over a model's [`Graph`](fleetune_spec::model_spec::graph::live::Graph), and over that of its
//! vision tower.
//!
//! ```text
//!   tape ─ forward ─▶ values, of which the backward pass needs some ─ backward ─▶ gradients
//!   decode: the same nodes for rows with different adapters, over cached keys and states
//! ```
//!
//! Each pass has one `match` over the operations. `plain` has those without weights or state, which all
//! passes share.

mod backward;
pub(crate) mod decode;
mod deferred;
mod forward;
mod gated_linear;
mod gated_projections;
mod gradients;
pub(crate) mod host_inputs;
mod plain;
pub(crate) mod tape;
mod values;
