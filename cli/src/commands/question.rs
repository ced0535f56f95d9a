//! Questions that a typed command asks before it removes or cancels something.

use crate::Failure;
use crate::output::Output;
use crate::terminal::{self, CONFIRMATION_WAIT};

/// Returns whether the user agrees to lose a valued result. This is the only way besides `--yes`:
/// a script, like a person who does not answer, does not agree.
pub(super) async fn agrees(question: &str, output: &Output) -> bool {
    terminal::is_typed(output) && terminal::confirm(question, output).await == Some(true)
}

/// Returns the error of a removal that stops because `what` is being served.
pub(super) fn being_served(what: &str) -> Failure {
    Failure::new("refused", format!("the fleet is serving {what}; nothing was removed"))
        .hint("add --yes if its requests may fail from now on")
}

/// Question, with the words for its refusal.
pub(super) struct Question<'a> {
    pub(super) text: String,
    /// Name of the action, such as "removal".
    pub(super) action: &'a str,
    /// Participle of the action, such as "removed".
    pub(super) done: &'a str,
}

impl Question<'_> {
    /// Asks the user. Returns an error unless the answer is yes.
    pub(super) async fn require_yes(&self, output: &Output) -> Result<(), Failure> {
        let Self { text, action, done } = self;
        match terminal::confirm(text, output).await {
            Some(true) => Ok(()),
            Some(false) => Err(Failure::new("refused", format!("nothing was {done}"))),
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
