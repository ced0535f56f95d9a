//! Messages of the engine's errors for work that trains nothing.

use crate::EngineError;

/// Returns the message of an error. For a lack of memory it leaves out the remedies, which are keys
/// of a training.
#[must_use]
pub fn without_training_advice(error: &EngineError) -> String {
    let shortage = match error {
        EngineError::OutOfMemory { needed, limit } => format!("{needed} needed, {limit} allowed"),
        EngineError::GpuFull { held, total } => {
            format!("the GPU has {total} and an allocation failed at {held}")
        }
        EngineError::ReservationFull { requested, held, reserved } => {
            format!("a tensor of {requested} does not fit, with {held} of {reserved} in use")
        }
        other => return other.to_string(),
    };
    format!("out of memory: {shortage}")
}
