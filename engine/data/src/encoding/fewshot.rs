//! Solved examples before a question, arranged as in lm-evaluation-harness: paragraphs of a text, or
//! earlier turns of a conversation (its `fewshot_as_multiturn`). The system prompt stays first.

use fleetune_spec::recipe::Prompting;
use serde_json::Value;

use super::example::Example;
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::question::Question;
use crate::format::Sample;

/// Examples in the two forms in which they can precede a question.
#[derive(Debug, Default)]
pub struct Fewshot {
    /// Start of a text prompt that has the system prompt; empty without one.
    system: String,
    text: String,
    turns: Vec<Message>,
}

impl Fewshot {
    /// Text after each example in a text prompt.
    pub const DELIMITER: &str = "\n\n";

    /// Begins the examples for a model that is asked with `prompting`.
    #[must_use]
    pub fn new(prompting: &Prompting) -> Self {
        let system = prompting.system().map(|text| format!("{text}\n\n")).unwrap_or_default();
        Self { system, ..Self::default() }
    }

    /// Adds a question and the assistant's message that answers it. The answer keeps its white space,
    /// as in training. In a text, `gap` precedes it.
    ///
    /// # Errors
    /// If `answer` is no message.
    pub fn push(&mut self, question: &Question, gap: &str, answer: &Value) -> Result<(), String> {
        let mut answer = answer.clone();
        let content = answer["content"].as_str().unwrap_or_default().to_owned();
        let asked = question.text().strip_prefix(&self.system).unwrap_or(question.text());
        self.text += &format!("{asked}{gap}{content}{}", Self::DELIMITER);

        let mut turns = match question {
            Question::Chat(chat) => chat.messages[first_turn(chat)..].to_vec(),
            Question::Text(_) | Question::Literal(_) => vec![Message::new(Role::User, asked)],
        };
        answer["role"] = Role::Assistant.name().into();
        answer["content"] = content.into();
        turns.push(Message::read(&answer).map_err(|why| format!("its answer {why}"))?);
        self.turns.extend(turns.into_iter().map(|turn| Message { learned: false, ..turn }));
        Ok(())
    }

    /// Returns about how many bytes they add to a prompt.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let of_turns = self.turns.iter().map(|turn| Value::from(turn.value.clone()).to_string());
        of_turns.map(|json| json.len()).sum()
    }

    /// Returns a shaped question with the examples.
    #[must_use]
    pub fn before(&self, question: &Question) -> Question {
        match question {
            Question::Chat(chat) => Question::Chat(self.before_turns(chat)),
            Question::Text(text) => Question::Text(self.before_text(text)),
            Question::Literal(text) => Question::Literal(self.before_text(text)),
        }
    }

    /// Returns a row whose loss is that of its answer after the examples. A row without a prompt
    /// stays as it is.
    #[must_use]
    pub fn before_row(&self, row: &Example) -> Example {
        row.with_sample(match row.sample().cloned() {
            Some(Sample::Chat { conversation, completion_from }) => Sample::Chat {
                conversation: self.before_turns(&conversation),
                completion_from: completion_from.map(|index| index + self.turns.len()),
            },
            Some(Sample::Text { prompt, completion }) => {
                Sample::Text { prompt: self.before_text(&prompt), completion }
            }
            Some(Sample::Literal { prompt, completion, is_written }) => {
                Sample::Literal { prompt: self.before_text(&prompt), completion, is_written }
            }
            _ => return row.clone(),
        })
    }

    fn before_text(&self, text: &str) -> String {
        match text.strip_prefix(&self.system) {
            Some(question) => [&self.system, &self.text, question].concat(),
            None => [&self.text, text].concat(),
        }
    }

    fn before_turns(&self, chat: &Conversation) -> Conversation {
        let (mut chat, first) = (chat.clone(), first_turn(chat));
        chat.messages.splice(first..first, self.turns.iter().cloned());
        chat
    }
}

/// Returns the index of the first message after the system's.
fn first_turn(chat: &Conversation) -> usize {
    usize::from(chat.system_text().is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn examples_follow_the_system_prompt() {
        let prompting = Prompting { system_prompt: Some("Sort.".into()), ..Prompting::default() };
        let asked = |text: &str, has_template: bool| {
            let question = Question::Chat(Conversation::question(text));
            let mut examples = Fewshot::new(&prompting);
            let example = Question::Chat(Conversation::question("Rain:"));
            let example = example.shaped(&prompting, has_template);
            examples.push(&example, " ", &json!({"content": "wet"})).unwrap();
            examples.before(&question.shaped(&prompting, has_template))
        };
        assert_eq!(asked("Sand:", false).text(), "Sort.\n\nRain: wet\n\nSand:");

        let Question::Chat(chat) = asked("Sand:", true) else { panic!("no conversation") };
        let turns = Vec::from_iter(chat.messages.iter().map(|it| (it.role, it.content().unwrap())));
        let (system, user) = (Role::System, Role::User);
        let expected =
            [(system, "Sort."), (user, "Rain:"), (Role::Assistant, "wet"), (user, "Sand:")];
        assert_eq!(turns, expected);
        assert!(!chat.messages[2].learned);
    }
}
