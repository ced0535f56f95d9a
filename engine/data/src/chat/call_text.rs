//! Whether a model gets the calls that rows spell out in their texts as calls, or as text.

use fleetune_spec::saved_prompting::SavedPrompting;

/// Treatment of the calls and schemas that a row spells out in its texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallText {
    /// They are read, so that the model's template writes them.
    Read,
    /// The same, except in a mere prompt without a column of tools. Its rewards may parse the notation that it prescribes.
    ReadWithAnswers,
    /// They stay as they are, because the model may have learned them so.
    Kept,
}

impl CallText {
    /// Returns the treatment for weights that have `saved` this way of asking. Up to version 0.8.0, a training learned
    /// such texts as they are, and saved no tools.
    pub(crate) fn of(saved: &SavedPrompting) -> Self {
        match (&saved.tools, saved.keys.style) {
            (Some(_), _) => Self::Read,
            (None, Some(_)) => Self::Kept,
            (None, None) => Self::ReadWithAnswers,
        }
    }
}
