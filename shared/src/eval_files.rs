//! The files in which an evaluation job gets its settings, for the command line and the web UI.

use fleetune_spec::input_names::EvalFile;
use serde_json::{Value, json};

/// Options that agents read from version 0.5.0 on.
const LEVEL_3_OPTIONS: [&str; 2] = ["quoting", "sample"];
/// Options that agents read from version 0.8.0 on.
const LEVEL_6_OPTIONS: [&str; 3] = ["sample_by", "block_tokens", "tools"];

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
) -> Vec<(&'static str, Value)> {
    let is_set = |key: &&str| options.as_ref().is_some_and(|it| !it[*key].is_null());
    let has_scorers = needs_level_3 || LEVEL_3_OPTIONS.iter().any(is_set) || !scorers.is_empty();
    let scorers = has_scorers.then(|| (EvalFile::Scorers.name(), json!(scorers)));
    let has_level_6 = LEVEL_6_OPTIONS.iter().any(is_set);
    let name = if has_level_6 { EvalFile::OPTIONS_OF_LEVEL_6 } else { EvalFile::Options.name() };
    scorers.into_iter().chain(options.map(|it| (name, it))).collect()
}
