//! Rules for scores, and for the errors that take their place.

use std::fmt::Display;

use fleetune_spec::BasicError;
use fleetune_spec::abridge::abridged;

/// Largest magnitude of a score. Weighted sums of such scores are finite in `f32`.
const MAGNITUDE_MAX: f64 = 1e30;

/// Returns a score if it is finite and can be added up.
pub(crate) fn checked(score: f64) -> Result<f64, String> {
    if score.abs() <= MAGNITUDE_MAX {
        return Ok(score);
    }
    Err(format!("gave {score:e}, expected a finite number within ±{MAGNITUDE_MAX:e}"))
}

/// Returns the error of the scorers with this title. Foreign text in `cause` loses its control characters.
pub(crate) fn failure(title: &str, cause: impl Display) -> BasicError {
    let is_harmless = |c: &char| !c.is_control() || *c == '\n';
    let cause: String = cause.to_string().chars().filter(is_harmless).collect();
    BasicError::input(format!("{title}: {cause}"))
}

/// Returns the start of a foreign text, in one line and in quotation marks.
pub(crate) fn excerpt(text: &str) -> String {
    format!("`{}`", abridged(text.trim(), 200)).replace('\n', " ")
}
