//! Check of the images of all rows, however few of these the other checks read.

use fleetune_data::sources::image_check::check_images;
use fleetune_data::sources::images::options_of_run;
use fleetune_shared::{ModelSpec, TrainOrder};

use super::memo::Memo;
use crate::Result;

/// Files whose images have been decoded. Trials that share them decode them once.
#[derive(Default)]
pub(super) struct ImageChecks(Memo<Vec<String>, 32>);

impl ImageChecks {
    /// Checks the training rows, held-out rows and tasks of a run, and returns the warnings.
    pub(super) fn training(&mut self, order: &TrainOrder, spec: &ModelSpec) -> Result<Vec<String>> {
        // A model without a tower refuses the first image with its row.
        if spec.features.wrapper.is_none() {
            return Ok(Vec::new());
        }
        let options = options_of_run(&order.recipe, &order.model, order.init_adapter.as_deref())?;
        let files = Vec::from_iter(order.data.iter().chain(&order.data.tasks).cloned());
        self.0.get((&files, &options), || Ok(check_images(&files, &options)?))
    }
}

/// Decodes all images of a run, as [`Preflight::training`](super::Preflight::training) does, and
/// returns the warnings about them.
///
/// # Errors
/// With the rows and the files of the images that cannot be used.
pub fn check_run_images(order: &TrainOrder, spec: &ModelSpec) -> Result<Vec<String>> {
    ImageChecks::default().training(order, spec)
}
