//! Notes on the size of `init_adapter`, one for each job, sweep or stage of a submission.

use std::collections::BTreeMap;
use std::path::PathBuf;

use fleetune_shared::Device;
use fleetune_train::continued_size::ContinuedSize;

use crate::output::{Output, sanitize_line};
use crate::recipe::ResolvedRecipe;

/// The trainer refuses keys of another adapter, so no keys suit all of them.
const OF_SEVERAL: &str = "init_adapter depends on a sweep, and with some trials it needs more memory \
    than a fleet reserves at first; such a trial may run out of memory once, and is then retried with more";

/// Sizes by the name of the recipe and the folder of each adapter that it may continue.
#[derive(Default)]
pub(super) struct AdapterNotes(BTreeMap<String, BTreeMap<PathBuf, ContinuedSize>>);

impl AdapterNotes {
    pub(super) fn record(&mut self, run: &ResolvedRecipe) {
        let Some(folder) = &run.init_adapter else { return };
        let sizes = self.0.entry(run.recipe.name.clone()).or_default();
        let size = || ContinuedSize::of(&run.sizer(Device::Cuda), &run.recipe, folder);
        sizes.entry(folder.clone()).or_insert_with(size);
    }

    pub(super) fn print(&self, output: &Output) {
        for (name, sizes) in &self.0 {
            let noted = sizes.values().find_map(|it| Some((it.note.as_deref()?, &it.missing)));
            let Some((note, missing)) = noted else { continue };
            let note =
                if sizes.values().all(|it| it.missing == *missing) { note } else { OF_SEVERAL };
            output.note(&sanitize_line(&format!("{name}: {note}")));
        }
    }
}
