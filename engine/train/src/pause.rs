//! The step at which a trial of a sweep pauses.

use fleetune_shared::TrainOrder;

/// Returns the step that completes the part `pause_at` of a run, if the order has one.
pub(crate) fn pause_step(order: &TrainOrder, steps_total: u64) -> Option<u64> {
    order.pause_at.map(|part| ((part * steps_total as f64).ceil() as u64).clamp(1, steps_total))
}
