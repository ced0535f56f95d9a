//! One row of an evaluation: what is asked, and what is measured.

use std::sync::Arc;

use fleetune_data::chat::images::images_of;
use fleetune_data::encoding::asked::{Grades, TaskRow, with_tool_turns};
use fleetune_data::encoding::calling_turns::CallingTurn;
use fleetune_data::encoding::choices::AnswerForm;
use fleetune_data::encoding::expected::expected_column;
use fleetune_data::encoding::fewshot::Fewshot;
use fleetune_data::encoding::prompt_id::{PromptId, PromptIds};
use fleetune_data::format::looks_like_calls;
use fleetune_data::{AskedRow, Example, Markup, Question, ReasoningMarks, Reply, RowReader};
use fleetune_images::image::Image;
use fleetune_rewards::named_cell;
use fleetune_rewards::text_scores::References;
use fleetune_shared::Notice;
use fleetune_shared::calls::ExpectedCalls;
use fleetune_shared::labels::{Classes, LabelSet, SENTENCE_ENDS, SetFilter};
use fleetune_shared::recipe::settings::text_score::TextScore;
use fleetune_shared::recipe::{PromptStyle, Prompting};
use fleetune_shared::result_check::is_json_answer;
use regex::Regex;
use serde_json::{Value, json};

use super::cells::{Row, as_text, as_texts, choice};
use super::repeats::Repeat;
use crate::image_references::{references_in, with_written_path};

/// Most tokens that a template puts around a plain answer.
const MARK_TOKENS_MAX: usize = 8;

/// Texts whose likelihoods are measured.
#[derive(Debug)]
pub(super) enum Texts {
    Bare(String),
    Example(Example),
    Choices { context: Question, choices: Vec<String>, answer: usize },
}

/// Classes as the choices of a row that expects one of them.
#[derive(Debug)]
pub(super) struct ClassChoices {
    /// Always [`Texts::Choices`].
    pub(super) texts: Texts,
    pub(super) form: AnswerForm,
}

/// Reference that a reply is compared with.
#[derive(Debug)]
pub(super) enum Expected {
    /// A message of the assistant, in OpenAI's form.
    Message(Value),
    Pattern(Regex),
    /// At least one text, each of which is right.
    AnyOf(Vec<String>),
    /// Labels in any order.
    Set(LabelSet),
}

impl Expected {
    /// Returns what a row expects whose answer the `template` of training made.
    fn by_template(message: Value, template: Option<&str>) -> Self {
        let is_set = template.and_then(SetFilter::of).is_some_and(|it| it.is_whole_answer);
        match message["content"].as_str() {
            Some(text) if is_set => Self::Set(LabelSet::of_reply(text)),
            _ => Self::Message(message),
        }
    }

    /// Reads the column `answer`. Rewards give a list their own meaning, so it then expects nothing.
    fn of_answer(cell: &Value, has_rewards: bool) -> Result<Option<Self>, String> {
        let Value::Array(items) = cell else {
            return Ok(Some(Self::Message(json!({"content": as_text(cell, "answer")?}))));
        };
        if has_rewards {
            return Ok(None);
        }
        let mut texts = as_texts(items, "answer")?;
        texts.retain(|text| !text.trim().is_empty());
        if texts.is_empty() {
            return Err("`answer` is a list without a text; leave the row out".into());
        }
        Ok(Some(Self::AnyOf(texts)))
    }
}

/// Lists of functions that score the answer to every prompt.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scoring {
    pub(super) has_rewards: bool,
    pub(super) has_scorers: bool,
    /// Whether the model has tools, so that the loss of a graded row counts only with its calls.
    pub(super) loss_needs_calls: bool,
}

/// Row of an evaluation file.
#[derive(Debug, Default)]
pub(super) struct Item {
    /// Location, such as `rows.csv: line 3`.
    pub(super) place: String,
    /// Number of the measured rows before this one.
    pub(super) index: usize,
    /// Number of all rows of the file before this one.
    pub(super) position: usize,
    /// Hash of the columns as the file has them, which pairs the answers of two models.
    pub(super) hash: String,
    /// Identity of the prompt, which shows whether it was trained on.
    pub(super) prompt_id: Option<PromptIds>,
    /// Present if other rows share its answer.
    pub(super) repeat: Option<Repeat>,
    pub(super) texts: Option<Texts>,
    /// Present if the likeliest class is scored too.
    pub(super) classes: Option<ClassChoices>,
    /// Examples that precede its question.
    pub(super) fewshot: Option<Arc<Fewshot>>,
    /// Whether versions before 0.8.0 wrote these otherwise.
    pub(super) has_corrected_examples: bool,
    /// Tokens of a block, if it is plain text that is measured in blocks.
    pub(super) block_tokens: Option<usize>,
    /// Whether a long expected answer raises its token limit.
    pub(super) limit_follows_answer: bool,
    /// Longest text that a scorer's own `column` asks for, if that can raise the limit too.
    pub(super) own_reference: Option<String>,
    /// Present if an answer is generated.
    pub(super) question: Option<Question>,
    /// Images of the prompt in their order, each with the reference that its saved answer gets.
    pub(super) images: Vec<(Image, Value)>,
    pub(super) expected: Option<Expected>,
    /// Calls in that answer, which alone decide its verdict.
    pub(super) calls: Option<ExpectedCalls>,
    /// Other turns of its conversation that have calls; see [`Self::into_turns`].
    pub(super) calling_turns: Vec<CallingTurn>,
    /// Whether its row offers tools, and has no such turn.
    pub(super) may_decline: bool,
    /// Whether it expects no call, and has no reply for a loss.
    pub(super) lacks_reply: bool,
    /// Whether its answer has a call that stays text, and is compared as that.
    pub(super) spells_calls: bool,
    /// Whether it is one of those turns. It then counts only for `exact_match`.
    pub(super) is_calling_turn: bool,
    /// Text of the answer as training renders it, with its white space.
    pub(super) taught_text: Option<String>,
    /// Whether it has a loss, and no cell that grades its answer.
    pub(super) is_training_row: bool,
    /// Whether scorers read its answer, which is then always generated.
    pub(super) is_scored: bool,
    /// Whether only they need that answer. It has no verdict, so that they change no other metric.
    pub(super) is_only_scored: bool,
    /// Column with the expected reply, which scorers get besides `columns`.
    pub(super) expected_column: Option<(String, Value)>,
    /// Whether the layout of training reads it.
    pub(super) by_layout: bool,
    /// The question and the other columns, as rewards get them.
    pub(super) prompt: Value,
    pub(super) columns: Row,
    /// Columns that nothing reads.
    pub(super) unread: Vec<String>,
    /// Whether it is left out because its prompt is empty.
    pub(super) is_unasked: bool,
    /// Limit in tokens to which the question was shortened.
    pub(super) shortened_to: Option<usize>,
    /// Warnings about the way in which the row is read.
    pub(super) warnings: Vec<Notice>,
}

impl Item {
    /// Reads a row.
    pub(super) fn read(reader: &RowReader, row: &Row, scoring: Scoring) -> Result<Self, String> {
        let Scoring { has_rewards, has_scorers, loss_needs_calls } = scoring;
        let task = reader.read_task(row)?;
        let prompt_id = PromptIds::of_row(reader, row, &task);
        let (asked, grades) = match task {
            TaskRow::Text(cell, unread) => {
                let texts = Some(Texts::Bare(as_text(&cell, "text")?));
                return Ok(Self { texts, prompt_id, unread, ..Self::default() });
            }
            TaskRow::Unasked => return Ok(Self { is_unasked: true, ..Self::default() }),
            TaskRow::Asked(asked, grades) => (asked, grades),
        };
        let calling_turns = CallingTurn::all(reader, &asked);
        let AskedRow {
            question,
            answer,
            example,
            prompt,
            columns,
            unread,
            shortened_to,
            warnings,
            by_layout,
            ..
        } = *asked;
        let template =
            if by_layout { reader.layout().completion_template.as_deref() } else { None };
        let is_learned = example.as_ref().is_some_and(|it| it.left_out().is_none());
        let written = references_in(row.values());
        let images = question.iter().flat_map(images_of).map(|image| {
            let reference = with_written_path(&image, &written);
            (image, reference)
        });
        let images = Vec::from_iter(images);
        let mut item = Self {
            is_training_row: is_learned && grades.is_none() && !has_rewards,
            texts: example.map(Texts::Example),
            taught_text: answer.as_ref().and_then(|it| it["content"].as_str()).map(Into::into),
            expected: answer.map(|message| Expected::by_template(message, template)),
            by_layout,
            question,
            images,
            prompt,
            columns,
            unread,
            shortened_to,
            warnings,
            prompt_id,
            ..Self::default()
        };
        let is_graded = grades.is_some() || has_rewards;
        match grades.map_or(Ok(()), |grades| item.grade(&grades, scoring)) {
            // Rewards give these columns their own meaning, such as a list of answers.
            Err(_) if has_rewards => item.expected = None,
            graded => graded?,
        }
        // The loss of a bare answer rises as a model learns to call a tool first.
        let has_bare_loss = item.question.is_some() && item.has_loss() && !item.has_tool_turns();
        if loss_needs_calls && is_graded && has_bare_loss {
            item.texts = None;
        }
        if item.texts.is_none() && item.question.is_none() {
            return Err("the row has no question as text or messages".into());
        }
        if let Some(Expected::Message(message)) =
            item.expected.as_ref().filter(|_| reader.compares_calls())
        {
            item.calls = ExpectedCalls::of(message, &item.columns);
        }
        let offers_tools = matches!(&item.question, Some(Question::Chat(it)) if it.has_tools());
        let may_decline = offers_tools && calling_turns.is_empty() && reader.compares_calls();
        if may_decline && !is_graded && reader.expects_only_no_call(row) {
            item.expected = Some(Expected::Message(json!({"content": ""})));
            (item.texts, item.calls) = (None, Some(ExpectedCalls::default()));
            (item.is_training_row, item.lacks_reply) = (true, true);
        }
        if item.is_training_row {
            item.may_decline = may_decline;
            item.spells_calls = reader.compares_calls()
                && item.taught_text.as_deref().is_some_and(looks_like_calls);
            item.calling_turns = calling_turns;
        }
        if has_scorers && item.question.is_some() {
            item.is_scored = true;
            let reply = item.expected_reply();
            item.expected_column = reply.and_then(|it| expected_column(row, &item.columns, &it));
        }
        Ok(item)
    }

    /// Returns a task for each of the row's [`Self::calling_turns`], and then the row itself.
    pub(super) fn into_turns(mut self) -> Vec<Self> {
        let turns = std::mem::take(&mut self.calling_turns).into_iter().zip(1..);
        let task = |(CallingTurn { question, answer, example, prompt_id }, number): (
            CallingTurn,
            usize,
        )| Self {
            place: format!("{}, turn {number} with calls", self.place),
            position: self.position,
            hash: format!("{}-{number}", self.hash),
            images: self.images.iter().take(images_of(&question).len()).cloned().collect(),
            texts: Some(Texts::Example(example)),
            question: Some(question),
            calls: ExpectedCalls::of_turn(&answer, &self.columns),
            prompt_id: Some(prompt_id.into()),
            expected: Some(Expected::Message(answer)),
            is_calling_turn: true,
            is_training_row: true,
            ..Self::default()
        };
        let mut all = Vec::from_iter(turns.map(task));
        all.push(self);
        all
    }

    /// Returns whether the row expects a sentence or more, and no label, call or JSON.
    pub(super) fn expects_sentences(&self) -> bool {
        let markup = Markup { reasoning: Some(ReasoningMarks::Think), ..Markup::default() };
        let is_sentence = |text: &String| text.trim_end().ends_with(SENTENCE_ENDS);
        self.calls.is_none()
            && !self.spells_calls
            && (self.expects_free_text(markup)
                || self.accepted_texts(markup).iter().any(is_sentence))
    }

    /// Returns the message that the row teaches or expects. Several accepted texts are a list in its
    /// `content`.
    pub(super) fn expected_reply(&self) -> Option<Value> {
        match self.expected.as_ref()? {
            Expected::Message(message) => Some(message.clone()),
            Expected::AnyOf(texts) => Some(json!({"content": texts})),
            Expected::Set(set) => Some(json!({"content": set.to_string()})),
            Expected::Pattern(_) => None,
        }
    }

    /// Returns `question` as the model gets it, after any examples.
    pub(super) fn asked(&self, question: &Question) -> Question {
        self.fewshot.as_ref().map_or_else(|| question.clone(), |examples| examples.before(question))
    }

    /// Returns the texts among which the likeliest is scored: its own choices, or the classes.
    pub(super) fn choices(&self) -> Option<&Texts> {
        let own = self.texts.as_ref().filter(|it| matches!(it, Texts::Choices { .. }));
        own.or(self.classes.as_ref().map(|it| &it.texts))
    }

    /// Returns the space that is added between its question as a text and its `answer`. Training adds
    /// none. In any other row, it separates two words.
    pub(super) fn gap_before(&self, answer: &str) -> &'static str {
        let question = self.question.as_ref().map_or("", Question::text);
        let is_separated =
            answer.starts_with(char::is_whitespace) || question.ends_with(char::is_whitespace);
        if self.is_training_row || is_separated { "" } else { " " }
    }

    /// Returns the space before a choice that follows `context`. A class is written like the row's `expected`
    /// answer, and the row's own choices always follow a space, as in lm-evaluation-harness.
    pub(super) fn gap_before_choice(
        &self,
        context: &Question,
        expected: Option<&str>,
    ) -> &'static str {
        match context {
            Question::Chat(_) => "",
            _ => expected.map_or(" ", |answer| self.gap_before(answer)),
        }
    }

    /// Returns the texts of which a reply must have one, without reasoning and calls.
    pub(super) fn accepted_texts(&self, markup: Markup) -> Vec<String> {
        match &self.expected {
            Some(Expected::Message(it)) => vec![Reply::of_message(it, markup).content],
            Some(Expected::AnyOf(texts)) => texts.clone(),
            Some(Expected::Set(set)) => vec![set.to_string()],
            Some(Expected::Pattern(_)) | None => Vec::new(),
        }
    }

    /// Returns what `score` compares a reply with, given the `expected` one.
    pub(super) fn references(
        &self,
        score: &TextScore,
        expected: &Value,
    ) -> Result<Option<References>, String> {
        let mut columns = self.columns.clone();
        columns.extend(self.expected_column.clone());
        References::of(score, &columns, expected)
    }

    /// Returns the longest reply that one of `scores`, which have a `column`, needs for its best value.
    pub(super) fn longest_reference(&self, scores: &[TextScore]) -> Option<String> {
        // A judge takes nested values as JSON. The check of the references refuses other unusable cells.
        let as_json = |score: &TextScore| -> Option<References> {
            let cell = named_cell(&self.columns, score.column.as_deref()?)?;
            (!cell.is_string()).then(|| References::Texts(vec![cell.to_string()]))
        };
        let found = scores
            .iter()
            .filter_map(|it| self.references(it, &Value::Null).unwrap_or_else(|_| as_json(it)));
        let shortest = found.filter_map(|references| match references {
            References::Texts(texts) => texts.into_iter().min_by_key(String::len),
            References::Labels(set) => Some(set.to_string()),
        });
        shortest.max_by_key(String::len).filter(|_| self.is_scored)
    }

    /// Returns the identities of its prompt and its images.
    pub(super) fn ids(&self) -> Vec<PromptId> {
        let images = self.images.iter().map(|it| PromptId::of_image(&it.0));
        self.prompt_id.into_iter().flat_map(PromptIds::both).chain(images).collect()
    }

    /// Returns a bound of the tokens of its expected answer and of its own reference, for which no tokenizer is needed.
    pub(super) fn answer_tokens_max(&self) -> usize {
        let bytes = match &self.expected {
            None | Some(Expected::Pattern(_)) => 0,
            Some(Expected::Message(it)) => match it["content"].as_str() {
                Some(text) if it["tool_calls"].is_null() && it["reasoning_content"].is_null() => {
                    text.len()
                }
                // A template writes calls and reasoning with marks of its own.
                _ => 2 * it.to_string().len(),
            },
            Some(Expected::AnyOf(texts)) => texts.iter().map(String::len).min().unwrap_or(0),
            Some(Expected::Set(set)) => set.to_string().len(),
        };
        bytes.max(self.own_reference.as_ref().map_or(0, String::len)) + MARK_TOKENS_MAX
    }

    /// Returns the identity of its question, if other rows can share its answer. Choices make a task
    /// of their own, and expected calls change how a reply is parsed.
    pub(super) fn shared_prompt(&self) -> Option<PromptId> {
        match (&self.texts, &self.expected) {
            (Some(Texts::Choices { .. }), _) => None,
            (_, Some(Expected::Message(it))) if it["tool_calls"].get(0).is_some() => None,
            _ => self.question.as_ref().map(PromptId::of_exact),
        }
    }

    /// Returns whether any reply without a call is right, so that the length of its expected answer does not matter.
    pub(super) fn only_declines(&self) -> bool {
        !self.is_scored && self.calls == Some(ExpectedCalls::default())
    }

    /// Returns whether its answer counts for `exact_match`.
    pub(super) fn is_judged(&self) -> bool {
        self.expected.is_some() && !self.is_only_scored
    }

    /// Returns whether the row expects a text with many right wordings, and no short line, labels, call or JSON.
    pub(super) fn expects_free_text(&self, markup: Markup) -> bool {
        let Some(Expected::Message(message)) = &self.expected else { return false };
        let reply = Reply::of_message(message, markup);
        self.calls.is_none()
            && !self.is_calling_turn
            && reply.tool_calls().is_empty()
            && !Classes::can_have(reply.content.trim())
            && !is_json_answer(&reply.content)
    }

    /// Returns why the row is not measured, such as `an empty answer`.
    pub(super) fn left_out(&self) -> Option<&'static str> {
        match &self.texts {
            Some(Texts::Example(example)) => example.left_out(),
            _ => None,
        }
    }

    /// Checks that it gives a metric without rewards.
    pub(super) fn check_graded(&self) -> Result<(), String> {
        if self.texts.is_some() || self.expected.is_some() || self.is_scored {
            return Ok(());
        }
        Err(format!(
            "{}: a question without `answer`, `choices` or `pattern` measures nothing; \
             a row in the layout of training needs its label or answer",
            self.place
        ))
    }

    pub(super) fn has_loss(&self) -> bool {
        matches!(self.texts, Some(Texts::Bare(_) | Texts::Example(_)))
    }

    /// Returns whether the loss of a row in a run with tools includes calls.
    pub(super) fn has_tool_turns(&self) -> bool {
        match (&self.question, &self.texts) {
            (Some(asked), Some(Texts::Example(row))) => with_tool_turns(asked, row) != *asked,
            _ => false,
        }
    }

    /// Returns its text, if that is all that it measures.
    pub(super) fn plain_text(&self) -> Option<&str> {
        match self.texts.as_ref().filter(|_| self.question.is_none())? {
            Texts::Bare(text) => Some(text),
            Texts::Example(example) => example.plain_text(),
            Texts::Choices { .. } => None,
        }
    }

    /// Returns its expected tokens without a tokenizer: one for every two bytes, and 64 for a chat
    /// template.
    pub(super) fn tokens(&self) -> u32 {
        let measured = match &self.texts {
            None => 0,
            Some(Texts::Bare(text)) => text.len(),
            Some(Texts::Example(example)) => example.text_bytes(),
            Some(Texts::Choices { context, choices, .. }) => {
                context.text().len() + choices.iter().map(String::len).max().unwrap_or(0)
            }
        };
        let asked = self.question.as_ref().map_or(0, Question::text_bytes);
        let whole = measured.max(asked) / 2 + 64;
        u32::try_from(whole.min(self.block_tokens.unwrap_or(whole))).unwrap_or(u32::MAX)
    }

    /// Returns [`Self::tokens`] for a model that shortens prompts to `limit` tokens; 0 for none.
    pub(super) fn shortened_tokens(&self, limit: u64) -> u32 {
        let asked = self.question.as_ref().map_or(0, |question| question.text().len() as u64 / 2);
        let removed = if limit == 0 { 0 } else { asked.saturating_sub(limit) };
        u64::from(self.tokens()).saturating_sub(removed) as u32
    }

    /// Applies the cells that grade its question.
    fn grade(&mut self, grades: &Grades, scoring: Scoring) -> Result<(), String> {
        let Scoring { has_rewards, has_scorers, .. } = scoring;
        let text = |name| grades.cells.get(name).map(|cell| as_text(cell, name)).transpose();
        if !grades.is_as_trained {
            self.texts = None;
        }
        if let Some(choices) = grades.cells.get("choices") {
            let answer = grades.cells.get("answer").ok_or("`answer` is missing or empty")?;
            let (choices, answer) = choice(choices, answer)?;
            let plain = Prompting { style: Some(PromptStyle::Plain), ..Prompting::default() };
            let context = match self.question.clone().map(|it| it.shaped(&plain, true)) {
                Some(text @ (Question::Text(_) | Question::Literal(_))) => text,
                // Only a chat template places images.
                Some(chat) if !self.images.is_empty() => chat,
                _ => {
                    return Err(
                        "`choices` need one question, without earlier turns or tools".into()
                    );
                }
            };
            self.texts = Some(Texts::Choices { context, choices, answer });
            self.expected = None;
            if !has_rewards && !has_scorers {
                self.question = None;
            }
        } else if let Some(pattern) = text("pattern")? {
            let pattern = Regex::new(&pattern).map_err(|error| format!("`pattern`: {error}"))?;
            self.expected = Some(Expected::Pattern(pattern));
        } else if !grades.is_as_trained {
            self.expected = match grades.cells.get("answer") {
                Some(cell) => Expected::of_answer(cell, has_rewards)?,
                None => None,
            };
        }
        Ok(())
    }
}
