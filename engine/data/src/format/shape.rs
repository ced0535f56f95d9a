//! Samples in the form in which the model is asked: with the default system message and variables,
//! as a conversation or as text. The steps are those of [`Question::shaped`].

use std::sync::Arc;

use fleetune_spec::Notice;
use fleetune_spec::prompt_text::{text_in, with_input};
use fleetune_spec::recipe::{PromptStyle, Prompting};
use serde_json::Value;

use super::columns::Columns;
use super::{Sample, chats};
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::episodes::offer_tools;
use crate::chat::guard::Specials;
use crate::chat::question::Question;

/// Source of a row's prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Messages, text or tokens in the form that the row has.
    Written,
    /// The common beginning of two answers.
    Shared,
    /// Alpaca's columns.
    Instruction,
    /// `prompt_template`, or a question of an evaluation.
    Question,
}

/// Numbers of samples by the way in which they ask.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Styles {
    chat: u64,
    plain: u64,
    alpaca: u64,
    /// Texts that are asked as they are.
    verbatim: u64,
    /// Samples that have no place for a system message.
    without_system: u64,
    /// Text prompts that only the chat style makes a user's message.
    restyled: u64,
    /// Texts of pairs that have no prompt to make one of.
    unstyled: u64,
    /// Whether any conversation has tools.
    pub(crate) has_tools: bool,
}

impl Styles {
    /// Returns the style of the samples: chat if any is a conversation, or else the most frequent.
    pub(crate) fn style(self) -> Option<PromptStyle> {
        match self {
            Self { chat: 1.., .. } => Some(PromptStyle::Chat),
            Self { plain, alpaca, verbatim, .. } if plain.max(alpaca) <= verbatim => None,
            Self { plain, alpaca, .. } if plain > alpaca => Some(PromptStyle::Plain),
            _ => Some(PromptStyle::Alpaca),
        }
    }

    /// Counts a sample that has its form already. `None` stands for a rendered text.
    pub(super) fn count(&mut self, style: Option<PromptStyle>) {
        match style {
            Some(PromptStyle::Chat) => self.chat += 1,
            Some(PromptStyle::Plain) => self.plain += 1,
            Some(PromptStyle::Alpaca) => self.alpaca += 1,
            None => self.verbatim += 1,
        }
    }

    /// Returns whether there are prompts in plain text.
    pub(crate) fn has_plain(self) -> bool {
        self.plain > 0
    }

    /// Returns whether there are both conversations and prompts in plain text.
    pub(crate) fn are_mixed(self) -> bool {
        self.chat > 0 && self.plain > 0
    }

    /// Returns notes on the defaults that samples did not get, and on the style that they got.
    pub(crate) fn notes(self, prompting: &Prompting) -> impl Iterator<Item = String> + use<> {
        let system = (self.without_system > 0 && prompting.system().is_some()).then_some(
            "`system_prompt` is not added to bare text, token ids, prompts with control tokens, \
             or pairs of texts without `prompt`",
        );
        let variables = (self.chat == 0 && !prompting.chat_template_kwargs.is_empty())
            .then_some("`chat_template_kwargs` has no effect, since no row is a conversation");
        let restyled = (self.restyled > 0).then_some(
            "text prompts go through the chat template, since the prompt style is chat; \
             `prompt_style: plain` leaves them as they are",
        );
        let unstyled = (self.unstyled > 0).then(|| {
            Notice::warning(
                "pairs of texts without `prompt` get no chat template, although the prompt style \
                 is chat; put their question into the column `prompt`, or set `prompt_style: \
                 plain`",
            )
        });
        let notes = system.into_iter().chain(variables).chain(restyled).map(str::to_owned);
        notes.chain(unstyled.map(|it| it.to_string()))
    }
}

/// Converter of parsed samples to the form of a model.
#[derive(Clone, Debug)]
pub(super) struct Shaper {
    pub(super) prompting: Prompting,
    /// `true` if a chat template can render conversations.
    pub(super) has_template: bool,
    /// Tokens that show a prompt to be rendered: a chat template has made it beforehand.
    pub(super) specials: Arc<Specials>,
    pub(super) styles: Styles,
    /// Schemas of the run's tools. With tools, every question goes through the chat template.
    pub(super) tools: Option<Arc<[Value]>>,
}

impl Shaper {
    pub(super) fn shaped(
        &mut self,
        sample: Sample,
        origin: Origin,
        columns: &Columns<'_>,
    ) -> Result<Sample, String> {
        match sample {
            Sample::Text { prompt, completion } => {
                self.text(prompt, Some(completion), origin, columns)
            }
            Sample::Prompt(Question::Text(prompt)) => self.text(prompt, None, origin, columns),
            Sample::Chat { .. } | Sample::Prompt(Question::Chat(_)) => {
                Ok(self.chat(sample, self.style_of(origin), origin, columns))
            }
            other => {
                self.styles.without_system += 1;
                Ok(other)
            }
        }
    }

    /// Shapes a conversation with images, which no style without the chat template has a place for.
    pub(super) fn with_images(&mut self, sample: Sample, columns: &Columns<'_>) -> Sample {
        self.chat(sample, PromptStyle::Chat, Origin::Written, columns)
    }

    /// Returns the style of a single question. Rows of messages use the template if there is one.
    fn style_of(&self, origin: Origin) -> PromptStyle {
        let named = self.prompting.style.filter(|style| *style != PromptStyle::Chat);
        match (origin, self.has_template) {
            _ if self.tools.is_some() => PromptStyle::Chat,
            (Origin::Written | Origin::Shared, true) => PromptStyle::Chat,
            (Origin::Instruction, false) => named.unwrap_or(PromptStyle::Alpaca),
            (Origin::Question, false) => named.unwrap_or(PromptStyle::Plain),
            _ => named.unwrap_or(PromptStyle::Chat),
        }
    }

    /// Shapes a text prompt. It is a user's message in the chat style, or if there is a system
    /// prompt to put before it.
    fn text(
        &mut self,
        prompt: String,
        completion: Option<String>,
        origin: Origin,
        columns: &Columns<'_>,
    ) -> Result<Sample, String> {
        let is_rendered = self.specials.occur_in(&prompt);
        let is_plain = self.prompting.style == Some(PromptStyle::Plain);
        let is_chat = self.has_template && self.prompting.style == Some(PromptStyle::Chat);
        let is_message = self.prompting.system().is_some()
            || self.tools.is_some()
            || (origin == Origin::Question && !is_plain);
        if is_rendered || prompt.is_empty() || origin == Origin::Shared {
            self.styles.verbatim += 1;
            self.styles.unstyled += u64::from(is_chat && !is_rendered && origin == Origin::Shared);
            self.styles.without_system += 1;
            return Ok(Sample::text(prompt, completion));
        }
        if !is_message && !is_chat {
            self.styles.plain += 1;
            return Ok(Sample::text(prompt, completion));
        }
        self.styles.restyled += u64::from(!is_message);
        let mut messages = chats::with_system(columns, vec![Message::new(Role::User, prompt)])?;
        let completion_from = completion.is_some().then_some(messages.len());
        messages.extend(completion.map(|text| Message::new(Role::Assistant, text)));
        let conversation = chats::conversation(messages, columns)?;
        let sample = match completion_from {
            Some(_) => Sample::Chat { conversation, completion_from },
            None => Sample::Prompt(Question::Chat(conversation)),
        };
        Ok(self.chat(sample, self.style_of(Origin::Question), Origin::Question, columns))
    }

    fn chat(
        &mut self,
        mut sample: Sample,
        style: PromptStyle,
        origin: Origin,
        columns: &Columns<'_>,
    ) -> Sample {
        let (conversation, answers) = match &mut sample {
            Sample::Chat { conversation, completion_from } => {
                let before = conversation.messages.len();
                conversation.add_defaults(&self.prompting);
                if let Some(from) = completion_from {
                    *from += conversation.messages.len() - before;
                }
                (conversation, 1)
            }
            Sample::Prompt(Question::Chat(conversation)) => {
                conversation.add_defaults(&self.prompting);
                (conversation, 0)
            }
            _ => return sample,
        };
        conversation.has_tool_loop = self.tools.is_some();
        offer_tools(conversation, self.tools.as_deref().unwrap_or_default());
        self.styles.has_tools |= conversation.has_tools();
        let texts = single_turn(conversation, answers).filter(|_| style != PromptStyle::Chat);
        let Some((question, answer)) = texts else {
            self.styles.chat += 1;
            return sample;
        };
        // Alpaca's text has a section of its own for the input.
        let input = columns.peek("input").and_then(|input| input.as_str());
        let input = input.filter(|input| !input.is_empty() && columns.was_read("input"));
        let asked = question.strip_suffix(&with_input("", input)).unwrap_or(question);
        let prompt = text_in(style, conversation.system_text(), asked, input);
        columns.mark_unread(chats::ARGUMENTS);
        match style {
            PromptStyle::Alpaca => self.styles.alpaca += 1,
            _ => self.styles.plain += 1,
        }
        match answer.map(str::to_owned) {
            // Like other text of a file, Alpaca's can contain special tokens.
            answer if (origin, style) == (Origin::Instruction, PromptStyle::Alpaca) => {
                Sample::text(prompt, answer)
            }
            Some(completion) => Sample::Literal { prompt, completion, is_written: false },
            None => Sample::Prompt(Question::Literal(prompt)),
        }
    }
}

/// Returns the texts of a conversation that is one question with 0 or 1 `answers` of mere text.
fn single_turn(conversation: &Conversation, answers: usize) -> Option<(&str, Option<&str>)> {
    let (asked, answer) = conversation.messages.split_at(conversation.messages.len() - answers);
    let is_text = |it: &Message| it.role == Role::Assistant && it.learned && it.value.len() == 2;
    let is_single = conversation.asks_once(asked.len()) && answer.iter().all(is_text);
    let question = asked.last().filter(|_| is_single)?.content()?;
    Some((question, answer.first().and_then(Message::content)))
}
