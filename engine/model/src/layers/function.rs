//! Functions of single elements: the activation of an ungated MLP, or a clamp to stored bounds.

use fleetune_compute::ops::Pointwise;
use fleetune_spec::vision::TowerFunction;

use crate::Result;
use crate::base::Base;
use crate::layers::scale::stored_number;

/// Returns `function` with the numbers that `base` stores for it.
pub(crate) fn resolve(base: &Base, function: TowerFunction) -> Result<Pointwise> {
    Ok(match function {
        TowerFunction::Gelu => Pointwise::Gelu,
        TowerFunction::GeluTanh => Pointwise::GeluTanh,
        TowerFunction::Clamp([min, max]) => Pointwise::Clamp {
            min: stored_number(base, min)? as f32,
            max: stored_number(base, max)? as f32,
        },
    })
}
