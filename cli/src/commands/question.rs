//! The question that a typed command asks before it removes or cancels many things.

use crate::Failure;
use crate::output::Output;
use crate::terminal::{self, CONFIRMATION_WAIT};

/// Question, with the words for its refusal.
pub(super) struct Question<'a> {
    pub(super) text: String,
    /// Name of the action, such as "removal".
    pub(super) action: &'a str,
    /// Participle of the action, such as "removed".
    pub(super) done: &'a str,
    /// Hint for a user who says no.
    pub(super) alternative: Option<&'a str>,
}

impl Question<'_> {
    /// Asks the user. Returns an error unless the answer is yes.
    pub(super) async fn require_yes(&self, output: &Output) -> Result<(), Failure> {
        let Self { text, action, done, alternative } = self;
        match terminal::confirm(text, output).await {
            Some(true) => Ok(()),
            Some(false) => {
                let failure = Failure::new("refused", format!("nothing was {done}"));
                Err(alternative.iter().copied().fold(failure, Failure::hint))
            }
            None => {
                let seconds = CONFIRMATION_WAIT.as_secs();
                let message = format!("the {action} was not confirmed; nothing was {done}");
                Err(Failure::new("refused", message).hint(format!(
                    "type the command alone and answer within {seconds} seconds, or add --yes"
                )))
            }
        }
    }
}
