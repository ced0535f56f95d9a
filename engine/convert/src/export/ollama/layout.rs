//! Layout of a prompt: the fixed texts that a chat template puts around messages.
//!
//! Jinja cannot be translated in general. The texts are cut out of rendered samples, and the layout
//! must then predict longer conversations.

use fleetune_data::Role;

/// Message with its author.
pub(super) type Turn<'a> = (Role, &'a str);

/// Returns the prompt of a conversation, or why the template refuses it.
type Render<'a> = &'a dyn Fn(&[Turn<'_>]) -> Result<String, String>;

/// Messages that no template contains. Quotation marks, spaces and both cases show whether a
/// template rewrites them.
const SYSTEM: Turn<'_> = (Role::System, "Sample \"system\" 0");
const CHAT: [Turn<'_>; 5] = [
    (Role::User, "Sample \"question\" 1"),
    (Role::Assistant, "Sample \"answer\" 2"),
    (Role::User, "Sample \"question\" 3"),
    (Role::Assistant, "Sample \"answer\" 4"),
    (Role::User, "Sample \"question\" 5"),
];

/// Fixed texts of a prompt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PromptLayout {
    /// Text before the first question of a chat without a system message.
    pub(super) opening: String,
    pub(super) system: SystemPlace,
    /// Text between the system message and the question that follows it.
    pub(super) after_system: String,
    /// System message of a chat without one.
    pub(super) default_system: Option<String>,
    /// Text between a question and its answer.
    pub(super) before_answer: String,
    /// Text between an answer and the next question.
    pub(super) before_question: String,
    /// Text after the last question.
    pub(super) closing: String,
}

/// Place of the system message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SystemPlace {
    /// Before the first question, after this text instead of [`PromptLayout::opening`].
    First(String),
    /// Directly before the last question, as in Mistral's templates.
    Last,
}

impl PromptLayout {
    /// Finds the layout of a template.
    ///
    /// # Errors
    /// The reason why no layout gives the template's prompts.
    pub(super) fn infer(render: Render<'_>) -> Result<Self, String> {
        let text = render(&CHAT[..3])?;
        let [opening, before_answer, before_question, closing] =
            around(&text, CHAT[..3].iter().map(|turn| turn.1))
                .ok_or("it changes or drops messages")?;
        // A template without system messages refuses or drops them. They then begin the first
        // question.
        let with_system = |count: usize| render(&[&[SYSTEM], &CHAT[..count]].concat());
        let found = with_system(1).ok().filter(|text| text.contains(SYSTEM.1));
        let [before_system, after_system, _] = match &found {
            Some(text) => around(text, [SYSTEM.1, CHAT[0].1])
                .ok_or("it puts the system message after the question")?,
            None => [opening.clone(), "\n\n".into(), String::new()],
        };
        let inner = opening.strip_prefix(&before_system);
        let default_system = inner.and_then(|inner| inner.strip_suffix(&after_system));
        let mut layout = Self {
            default_system: default_system.filter(|text| !text.is_empty()).map(str::to_owned),
            opening,
            system: SystemPlace::First(before_system),
            after_system,
            before_answer,
            before_question,
            closing,
        };
        if found.is_some() && with_system(3)? != layout.prompt(Some(SYSTEM.1), &CHAT[..3]) {
            layout.system = SystemPlace::Last;
        }
        for count in [1, 3, 5] {
            let chat = &CHAT[..count];
            if render(chat)? != layout.prompt(None, chat)
                || found.is_some() && with_system(count)? != layout.prompt(Some(SYSTEM.1), chat)
            {
                return Err("the text around a message depends on more than its role".into());
            }
        }
        Ok(layout)
    }

    /// Returns the prompt of questions and answers in turn, with a question first and last.
    fn prompt(&self, system: Option<&str>, chat: &[Turn<'_>]) -> String {
        let system = system.or(self.default_system.as_deref());
        let system = system.map(|text| format!("{text}{}", self.after_system));
        let (mut prompt, before_last) = match (&self.system, system) {
            (SystemPlace::First(before), Some(system)) => (format!("{before}{system}"), None),
            (_, system) => (self.opening.clone(), system),
        };
        for (at, (role, text)) in chat.iter().enumerate() {
            if *role == Role::Assistant {
                prompt += &self.before_answer;
            } else if at > 0 {
                prompt += &self.before_question;
            }
            if at + 1 == chat.len() {
                prompt += before_last.as_deref().unwrap_or_default();
            }
            prompt += text;
        }
        prompt + &self.closing
    }

    /// Removes `prefix` from the beginning of prompts, and returns whether they had it.
    pub(super) fn strip_prefix(&mut self, prefix: &str) -> bool {
        let strip = |text: &mut String| {
            let rest = text.strip_prefix(prefix).map(str::to_owned);
            rest.map(|rest| *text = rest).is_some()
        };
        let with_system = match &mut self.system {
            SystemPlace::First(before) => strip(before),
            SystemPlace::Last => true,
        };
        strip(&mut self.opening) && with_system
    }
}

/// Returns the `N` texts before, between and after the `N - 1` `parts` in `prompt`.
pub(super) fn around<'a, const N: usize>(
    prompt: &str,
    parts: impl IntoIterator<Item = &'a str>,
) -> Option<[String; N]> {
    let (mut texts, mut rest) = (Vec::new(), prompt);
    for part in parts {
        let (before, after) = rest.split_once(part)?;
        texts.push(before.to_owned());
        rest = after;
    }
    texts.push(rest.to_owned());
    texts.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the layout of a template that writes each message with `write`, given its position.
    fn layout(write: fn(usize, &Turn<'_>) -> String) -> Result<PromptLayout, String> {
        PromptLayout::infer(&|turns| {
            let texts = turns.iter().enumerate().map(|(at, turn)| write(at, turn));
            Ok(format!("<s>{}assistant:", texts.collect::<String>()))
        })
    }

    fn plain((role, text): &Turn<'_>) -> String {
        format!("{}:{text};", role.name())
    }

    const QUESTION: [Turn<'_>; 1] = [(Role::User, "q")];

    #[test]
    fn the_default_system_message_is_found() {
        let mut layout = layout(|at, turn| match (at, turn.0) {
            (0, Role::User) => format!("system:Be brief.;{}", plain(turn)),
            _ => plain(turn),
        })
        .unwrap();
        assert_eq!(layout.default_system.as_deref(), Some("Be brief."));
        assert!(layout.strip_prefix("<s>") && !layout.strip_prefix("<s>"));
        assert_eq!(layout.prompt(Some("s"), &QUESTION), "system:s;user:q;assistant:");
    }

    #[test]
    fn a_system_message_that_the_template_drops_begins_the_first_question() {
        let layout =
            layout(|_, turn| if turn.0 == Role::System { String::new() } else { plain(turn) });
        assert_eq!(layout.unwrap().prompt(Some("s"), &QUESTION), "<s>user:s\n\nq;assistant:");
    }

    #[test]
    fn templates_without_a_layout_are_refused() {
        let numbered = layout(|at, turn| format!("{at}. {}", plain(turn)));
        assert!(numbered.unwrap_err().contains("depends on more than its role"));
        let quoted = layout(|_, turn| format!("{:?}", turn.1));
        assert!(quoted.unwrap_err().contains("changes or drops messages"));
    }
}
