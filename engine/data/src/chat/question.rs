//! Questions, and the form in which a model gets them. Training, evaluation and serving share it.

use fleetune_spec::prompt_text::text_in;
use fleetune_spec::recipe::{PromptStyle, Prompting};

use super::conversation::{Conversation, Message, Role};

/// Input that a model answers.
#[derive(Clone, Debug, PartialEq)]
pub enum Question {
    /// Messages for the chat template.
    Chat(Conversation),
    /// A text to continue, in which special tokens count as such.
    Text(String),
    /// A text to continue that was made of messages or cells. Special tokens are spelled out.
    Literal(String),
}

impl Question {
    /// Adds the default system message and variables to a conversation. Makes text of a single
    /// question in the plain and Alpaca styles, and of the last message if there is no template.
    /// Text stays as it is, so a second call changes nothing. A question with images stays a
    /// conversation, since only a template places them.
    #[must_use]
    pub fn shaped(self, prompting: &Prompting, has_template: bool) -> Self {
        let Self::Chat(mut conversation) = self else { return self };
        conversation.add_defaults(prompting);
        let turns = conversation.messages.len();
        let style = match prompting.style.filter(|style| *style != PromptStyle::Chat) {
            _ if conversation.has_images() => return Self::Chat(conversation),
            style if !has_template => style.unwrap_or(PromptStyle::Plain),
            Some(style) if conversation.asks_once(turns) => style,
            _ => return Self::Chat(conversation),
        };
        let system = conversation.system_text().filter(|_| turns > 1);
        Self::Literal(text_in(style, system, conversation.last_text(), None))
    }

    /// Returns the text, or that of the last message.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Chat(conversation) => conversation.last_text(),
            Self::Text(text) | Self::Literal(text) => text,
        }
    }

    /// Returns the bytes of the text, or of the texts of all messages and of the tools.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let Self::Chat(chat) = self else { return self.text().len() };
        let texts = chat.messages.iter().filter_map(Message::content).map(str::len);
        texts.chain(chat.tools.as_ref().map(|tools| tools.to_string().len())).sum()
    }
}

impl Conversation {
    /// Adds the system message and the variables for which the conversation has none of its own.
    pub(crate) fn add_defaults(&mut self, prompting: &Prompting) {
        if let Some(system) = prompting.system().filter(|_| self.system_text().is_none()) {
            self.messages.insert(0, Message::added(system));
        }
        for (name, value) in prompting.chat_template_kwargs.iter().filter(|it| !it.1.is_null()) {
            self.arguments.entry(name).or_insert_with(|| value.clone());
        }
    }

    /// Takes its system message for an added one if that is the default of `prompting`.
    pub(crate) fn mark_default_system(&mut self, prompting: &Prompting) {
        if let Some(system) = prompting.system()
            && self.system_text() == Some(system)
        {
            self.messages[0].number = Some(0);
        }
    }

    /// Returns the text of the system message that opens the conversation.
    pub(crate) fn system_text(&self) -> Option<&str> {
        let first = self.messages.first().filter(|first| first.role == Role::System)?;
        Some(first.content().unwrap_or_default())
    }

    /// Returns whether a model without a chat template gets all of it: one message after the system's, and no tools
    /// or images.
    #[must_use]
    pub fn is_one_text(&self) -> bool {
        self.is_mere_text() && self.messages.len() <= 1 + usize::from(self.system_text().is_some())
    }

    /// Returns whether the first `turns` messages are one question without tools or images.
    pub(crate) fn asks_once(&self, turns: usize) -> bool {
        let at = usize::from(self.system_text().is_some());
        self.is_mere_text() && turns == at + 1 && self.messages[at].role == Role::User
    }

    fn is_mere_text(&self) -> bool {
        self.tools.is_none() && !self.has_images()
    }
}
