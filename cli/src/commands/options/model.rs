//! The argument by which commands name a model.

use std::path::PathBuf;

use crate::Failure;
use crate::fleet::Selector;

/// Help of the argument MODEL.
pub(crate) const MODEL_HELP: &str = "A model or an adapter: a folder, a GGUF file, a name of the \
    Hugging Face hub, or a result such as 7, last, 7@best, job:NAME, sweep:NAME or model:NAME@ALIAS";
/// Help of `--base`.
pub(crate) const BASE_HELP: &str =
    "Base model of the adapter [default: the one that it was trained on]";
/// Help of `--allow-other-base`.
pub(crate) const OTHER_BASE_HELP: &str = "Use an adapter even if it was trained on another base";

/// Returns the model and the adapter for MODEL and `--base`. Without a base, the model may still
/// turn out to be an adapter.
pub(crate) fn model_and_adapter(
    named: Option<PathBuf>,
    base: Option<PathBuf>,
) -> (Option<PathBuf>, Option<PathBuf>) {
    if base.is_some() { (base, named) } else { (named, None) }
}

/// Reads MODEL for a command that works on a stored result with `--fleet`.
///
/// # Errors
/// The name is no reference to a job or a sweep.
pub(crate) fn result_in_fleet(name: &str) -> Result<Selector, Failure> {
    name.parse().map(Selector::of_result).map_err(|why| {
        Failure::from(why).hint("with --fleet, the model is a result such as 7 or sweep:NAME")
    })
}
