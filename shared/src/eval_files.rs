//! The files in which an evaluation job gets its settings, for the command line and the web UI.

use fleetune_spec::input_names::EvalFile;
use serde_json::{Value, json};

/// Returns the name and the content of each file. `options` is `None` if all have their defaults.
#[must_use]
pub fn eval_setting_files(options: Option<Value>, scorers: &[Value]) -> Vec<(&'static str, Value)> {
    let scorers = (!scorers.is_empty()).then(|| (EvalFile::Scorers.name(), json!(scorers)));
    scorers.into_iter().chain(options.map(|it| (EvalFile::Options.name(), it))).collect()
}
