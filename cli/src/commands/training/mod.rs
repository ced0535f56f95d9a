//! Commands that train.

pub(super) mod custom_loop;
mod group;
mod group_logs;
mod group_stop;
pub(super) mod pipeline;
mod stored_sweep;
pub(super) mod submit;
pub(super) mod sweep;
pub(super) mod train;
pub(super) mod trainer;
