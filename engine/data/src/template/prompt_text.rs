//! Prompts as text, for programs that tokenize by themselves.

use super::ChatTemplate;
use super::escaped::EscapedConversation;
use crate::guard::Specials;
use crate::{Conversation, Result};

impl ChatTemplate {
    /// Returns the text of [`Self::prompt`]. Special tokens in messages cannot be told from those
    /// of the template in it.
    ///
    /// # Errors
    /// A conversation that the template refuses, by line.
    pub fn prompt_text(&self, conversation: &Conversation) -> Result<String> {
        let template = self.template_for(conversation);
        let escaped = EscapedConversation::new(conversation, &Specials::default(), template.traits);
        Ok(template.render(&escaped, escaped.len(), true)?.0)
    }
}
