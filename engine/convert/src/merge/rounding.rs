//! Choice of the rounding for merged weights of 16 bits.
//!
//! A base in bf16 has steps of 0.4 to 0.8 % of a weight. Rounding to the nearest value undoes each
//! change below half a step, whereas stochastic rounding keeps it on average.

use fleetune_compute::optim::Rounding;
use fleetune_compute::optim::kept::{ChangeSums, HalfType};
use fleetune_compute::tensor::{Tensor, slices};
use fleetune_shared::{MergeOnto, Notice};
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::change::KeptChange;

const SEED: u64 = 0;

/// Way to round the changed weights of a merge to 16 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MergeRounding {
    Nearest,
    /// With a fixed seed.
    Stochastic,
}

/// Rounding of a merge, and what it leaves of the adapter's change.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct MergedChange {
    pub rounding: MergeRounding,
    #[serde(flatten)]
    pub change: KeptChange,
    /// Norm of the layers' stored change, divided by that of the exact one. An export sees only the
    /// former.
    pub stored_norm: f64,
}

/// A changed tensor of 16 bits, or one expert or other piece of it.
#[derive(Clone, Copy)]
pub(super) struct Place {
    half: HalfType,
    draws: Rounding,
}

impl Place {
    pub(super) fn new(half: HalfType, name: &str, piece: usize) -> Self {
        Self { half, draws: Rounding::new(SEED, piece as u64, name) }
    }

    /// Prepares its values for the file, which rounds to the nearest value itself.
    pub(super) fn round(self, tensor: &Tensor, rounding: MergeRounding) -> Result<()> {
        match rounding {
            MergeRounding::Nearest => Ok(()),
            MergeRounding::Stochastic => {
                slices::edit(tensor, |values| self.half.round(values, Some(self.draws)))
            }
        }
    }
}

/// Sums of one rounding.
#[derive(Clone, Copy, Default)]
struct Sums {
    all: ChangeSums,
    /// Without the tensors that the adapter replaces. The rows of a few new tokens can outweigh all
    /// layers, and would hide their loss.
    layers: ChangeSums,
}

impl Sums {
    fn change(self) -> KeptChange {
        let layers = KeptChange::of(self.layers);
        if layers.is_lossy() { layers } else { KeptChange::of(self.all) }
    }
}

/// Remainder of an adapter under each rounding.
#[derive(Default)]
pub(super) struct Survey {
    nearest: Sums,
    stochastic: Sums,
}

impl Survey {
    /// Adds a place with its values before and after the merge, in f32.
    pub(super) fn add(
        &mut self,
        place: Place,
        [old, new]: [&Tensor; 2],
        is_replaced: bool,
    ) -> Result<()> {
        let (old, new) = (slices::view(old)?, slices::view(new)?);
        for (sums, draws) in [(&mut self.nearest, None), (&mut self.stochastic, Some(place.draws))]
        {
            let part = place.half.measure(&old, &new, draws);
            sums.all += part;
            if !is_replaced {
                sums.layers += part;
            }
        }
        Ok(())
    }

    /// Chooses the rounding unless one is `forced`, and returns what the user should know of it.
    pub(super) fn choose(
        &self,
        forced: Option<MergeRounding>,
        onto: MergeOnto,
    ) -> (MergedChange, Option<Notice>) {
        let (nearest, stochastic) = (self.nearest.change(), self.stochastic.change());
        let helps = nearest.is_lossy() && stochastic.kept > nearest.kept;
        let (rounding, sums) = match (forced, helps) {
            (Some(MergeRounding::Stochastic), _) | (None, true) => {
                (MergeRounding::Stochastic, self.stochastic)
            }
            _ => (MergeRounding::Nearest, self.nearest),
        };
        let change = sums.change();
        let notice = if let Some(fault) = change.fault() {
            // A job takes neither flag.
            let remedy = match onto {
                _ if stochastic.fault().is_none() => "merge locally with `--rounding stochastic`",
                MergeOnto::AsStored | MergeOnto::Bfloat16 => "merge locally with `--onto float32`",
                // Towers and a dequantised base keep their types.
                MergeOnto::Float32 | MergeOnto::Dequantized4bit { .. } => {
                    "use the adapter unmerged"
                }
            };
            Some(Notice::warning(format!("rounding to 16 bits {fault}; to keep it, {remedy}")))
        } else {
            (rounding == MergeRounding::Stochastic).then(|| {
                Notice::note(format!(
                    "rounding stochastically, with a fixed seed; the nearest values would keep {nearest} of \
                     the adapter's change"
                ))
            })
        };
        (MergedChange { rounding, change, stored_norm: sums.layers.stored_norm() }, notice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Surveys tensors of ones, each with its size, its change in steps of bf16, and whether it is
    /// replaced.
    fn chosen(tensors: &[(usize, f32, bool)]) -> (MergeRounding, String) {
        let mut survey = Survey::default();
        for &(count, steps, is_replaced) in tensors {
            let values = [1.0, 1.0 + steps / 128.0]
                .map(|x| slices::tensor(vec![x; count], &[count]).unwrap());
            survey.add(Place::new(HalfType::Bf16, "w", 0), values.each_ref(), is_replaced).unwrap();
        }
        let (merged, notice) = survey.choose(None, MergeOnto::AsStored);
        (merged.rounding, notice.map(|it| it.to_string()).unwrap_or_default())
    }

    #[test]
    fn a_loss_of_more_than_five_percent_is_rounded_stochastically() {
        assert_eq!(chosen(&[]), (MergeRounding::Nearest, String::new()));
        assert_eq!(chosen(&[(10_000, 1.04, false)]), (MergeRounding::Nearest, String::new()));
        let (rounding, note) = chosen(&[(10_000, 1.06, false)]);
        assert_eq!(rounding, MergeRounding::Stochastic);
        assert!(note.contains("would keep 94 %"), "{note}");
    }

    #[test]
    fn new_tokens_do_not_hide_the_loss_of_layers() {
        assert_eq!(
            chosen(&[(10_000, 0.3, false), (100, 128.0, true)]).0,
            MergeRounding::Stochastic
        );
    }

    #[test]
    fn a_change_that_no_rounding_keeps_needs_f32() {
        let (rounding, warning) = chosen(&[(4, 1e-4, false)]);
        assert_eq!(rounding, MergeRounding::Nearest);
        assert!(warning.contains("only 0 %") && warning.contains("--onto float32"), "{warning}");
    }
}
