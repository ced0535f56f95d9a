//! Names of inputs that only stored jobs have.

/// Name that version 0.8.0 gave to the options of an evaluation with tools or plain text.
pub(super) const EVAL_OPTIONS_FILE: &str = "eval_options_0.8.json";
