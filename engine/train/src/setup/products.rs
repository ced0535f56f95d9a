//! The arithmetic of a run's frozen linear layers, and what the run says about it.

use fleetune_compute::ops::int8::Products;
use fleetune_estimate::int8::Int8Use;
use fleetune_shared::{ModelSpec, Notice, TrainerEvent};

use crate::Observer;
use crate::checkpoint::Inputs;

/// Returns the products of the training passes of a run with this `planned` use. Says if `int8_matmul` has
/// no effect, and if the checkpoint with the `earlier` inputs was trained with other products.
pub(super) fn of_run(
    planned: Int8Use,
    spec: &ModelSpec,
    earlier: Option<&Inputs>,
    observer: &mut dyn Observer,
) -> Products {
    let is_int8 = planned.is_in_effect() && !earlier.is_some_and(|then| then.has_left_int8);
    if let Some(note) = planned.note(spec) {
        observer.notice(Notice::note(note));
    }
    if earlier.is_some_and(|then| then.int8_products != is_int8) {
        let (then, now) = if is_int8 { ("floats", "INT8") } else { ("INT8", "floats") };
        observer.notice(Notice::note(format!(
            "the last steps multiplied frozen weights in {then}, and the next ones do so in {now}"
        )));
    }
    if !is_int8 {
        return Products::Float;
    }
    let message = "training multiplies the frozen linear layers in INT8".into();
    observer.event(TrainerEvent::Log { message });
    Products::Int8
}
