//! The files in which an evaluation job gets its settings, for the command line and the web UI.

use fleetune_spec::internal::EvalFile;
use serde_json::{Value, json};

/// Options that agents read from version 0.5.0 on.
const LEVEL_3_OPTIONS: [&str; 2] = ["quoting", "sample"];

/// Returns the name and the content of each file. `options` is `None` if all have their defaults.
/// `needs_level_3` says that an agent of version 0.4.0 cannot read the recipe or the rows.
///
/// The files go before the rows. An older agent takes the first file that it does not know for the rows,
/// so the job fails rather than ignore that file.
#[must_use]
pub fn eval_setting_files(
    options: Option<Value>,
    scorers: &[Value],
    needs_level_3: bool,
) -> Vec<(EvalFile, Value)> {
    let is_set = |key: &&str| options.as_ref().is_some_and(|it| !it[*key].is_null());
    let has_scorers = needs_level_3 || LEVEL_3_OPTIONS.iter().any(is_set) || !scorers.is_empty();
    let scorers = has_scorers.then(|| (EvalFile::Scorers, json!(scorers)));
    scorers.into_iter().chain(options.map(|it| (EvalFile::Options, it))).collect()
}
