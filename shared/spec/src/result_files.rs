//! Names of Fleetune's own records in a result.

/// File with the metrics of an evaluation job.
pub const RESULTS_FILE: &str = "results.json";
/// File with hashes of the prompts that weights were trained on. It goes with them into later jobs, so
/// that evaluations find leaked test rows, but is never published.
pub const TRAINED_PROMPTS_FILE: &str = "trained_prompts.hashes";
/// File that tells which rows of its data a training has held out.
pub const VALIDATION_ROWS_FILE: &str = "validation_rows.json";
/// File with the labels that a classifier gave to some training rows, if its validation rows left the check of the
/// result in doubt. The file quotes no question.
pub const TRAINING_ANSWERS_FILE: &str = "training_answers.jsonl";

/// Returns the name of a file with hashes of prompts in a folder of weights. Only a registered version has more
/// than the first: one for each version that it continues.
#[must_use]
pub fn trained_prompts_file(index: usize) -> String {
    match index {
        0 => TRAINED_PROMPTS_FILE.to_owned(),
        _ => format!("{TRAINED_PROMPTS_FILE}.{index}"),
    }
}
