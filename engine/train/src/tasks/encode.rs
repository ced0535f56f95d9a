//! Tasks as the tokens of one model.

use std::fmt::Display;

use fleetune_data::internal::{TokenRow, Tokens, vision_of};
use fleetune_data::{IGNORED, ModelFormat, Question, Row};
use fleetune_model::generate::{Likelihood, TextCodec};
use fleetune_model::internal::{encoder_of, prompt_tokens};
use fleetune_shared::{ModelSpec, Notice};

use super::item::{ClassChoices, Item, Texts};
use crate::{EngineError, Result};

/// Task with its tokens.
pub(super) struct Encoded {
    pub(super) item: Item,
    /// Rows whose likelihoods are measured.
    pub(super) rows: Vec<TokenRow>,
    /// The same for each class, if the likeliest is scored.
    pub(super) class_rows: Vec<TokenRow>,
    /// Tokens that its generated answer follows, if it has one.
    pub(super) prompt: Option<Tokens>,
    /// Whether it measures nothing, because it exceeds the model's context.
    is_beyond_context: bool,
    /// Whether the expected answer has more tokens than a generated one may have.
    is_too_long: bool,
}

/// Totals of tokenised tasks.
#[derive(Default)]
pub(super) struct Workload {
    rows: usize,
    /// Number of generated answers.
    pub(super) answers: usize,
    /// Number of these, of their prompts and of the tasks with likelihoods, in which progress is counted.
    /// Prompts count because a batch can compute all of them before its first answer ends.
    pub(super) units: usize,
    /// Tokens of the longest task with its answer.
    pub(super) tokens_max: usize,
    /// Number of rows whose answer is too long to generate, and the place of the first.
    too_long: Option<(usize, String)>,
    /// The same for rows beyond the model's context.
    beyond_context: Option<(usize, String)>,
    /// Whether scorers get answers to these rows nevertheless.
    is_scored: bool,
}

impl Workload {
    pub(super) fn add(&mut self, task: &Encoded, max_new_tokens: usize) {
        let answers = usize::from(task.prompt.is_some());
        self.rows += 1;
        self.answers += answers;
        self.units += 2 * answers + task.measured().count();
        self.tokens_max = self.tokens_max.max(task.tokens(max_new_tokens));
        self.is_scored |= task.item.is_scored;
        if task.is_too_long {
            self.too_long.get_or_insert_with(|| (0, task.item.place.clone())).0 += 1;
        }
        if task.is_beyond_context {
            self.beyond_context.get_or_insert_with(|| (0, task.item.place.clone())).0 += 1;
        }
    }

    /// Returns notices about the rows that are not measured, or only in part.
    pub(super) fn notices(&self, max_new_tokens: usize) -> Vec<Notice> {
        // Without scorers, these rows drop out of a score.
        let notice =
            |text: String| if self.is_scored { Notice::note(text) } else { Notice::warning(text) };
        let mut notices = Vec::from_iter(self.note(max_new_tokens).map(notice));
        if let Some((count, first)) = &self.beyond_context {
            notices.push(Notice::warning(format!(
                "rows that exceed the model's context despite `shorten_prompts_to` are not \
                 measured: {count} of {} (first: {first})",
                self.rows
            )));
        }
        notices
    }

    /// Returns a note about the answers that are not generated, or cannot be complete.
    fn note(&self, max_new_tokens: usize) -> Option<String> {
        let (count, first) = self.too_long.as_ref()?;
        if self.is_scored {
            return Some(format!(
                "rows that expect more than {max_new_tokens} tokens are scored on a shorter \
                 completion: {count} of {} (first: {first}); allow more new tokens",
                self.rows
            ));
        }
        Some(format!(
            "training rows with an answer of more than {max_new_tokens} tokens give their loss, but \
             no `exact_match`: {count} of {} (first: {first}); allow more new tokens to generate them",
            self.rows
        ))
    }
}

impl Encoded {
    pub(super) fn new(
        mut item: Item,
        codec: &TextCodec,
        spec: &ModelSpec,
        max_new_tokens: usize,
    ) -> Result<Self> {
        fleetune_shared::progress::advance();
        if let Err(why) = check_texts(&item, codec) {
            return Self::beyond_context(item, &why, codec);
        }
        let context = spec.max_position_embeddings;
        let rows = item.texts.as_ref().map(|texts| rows_of(texts, " ", &item, codec, spec));
        let rows = rows.transpose().map_err(at(&item))?.unwrap_or_default();
        let of_classes = |ClassChoices { texts, gap }: &_| rows_of(texts, gap, &item, codec, spec);
        let class_rows = item.classes.as_ref().map(of_classes);
        let class_rows = class_rows.transpose().map_err(at(&item))?.unwrap_or_default();
        for row in rows.iter().chain(&class_rows) {
            match Likelihood::check(row, spec) {
                Err(why) if row.input_ids.len() > context => {
                    return Self::beyond_context(item, &why, codec);
                }
                checked => checked.map_err(at(&item))?,
            }
        }
        let prompt = item.question.as_ref().map(|it| prompt_tokens(codec, item.asked(it), None));
        let mut prompt = prompt.transpose().map_err(at(&item))?;
        let expected_tokens = match (&rows[..], &prompt, item.expected_reply()) {
            ([row], Some(prompt), _) if item.is_training_row => {
                let last = row.labels.iter().rposition(|label| *label != IGNORED);
                last.map_or(0, |it| it + 1).saturating_sub(prompt.len())
            }
            (_, Some(_), Some(reply)) if item.is_scored => {
                codec.tokenizer().encode(reply["content"].as_str().unwrap_or_default())?.len()
            }
            _ => 0,
        };
        let is_too_long = expected_tokens > max_new_tokens;
        if is_too_long && item.is_training_row {
            item.is_only_scored = item.is_scored;
            prompt.take_if(|_| !item.is_scored);
        }
        if let Some(tokens) = prompt.as_ref().map(|prompt| prompt.len())
            && tokens + max_new_tokens.min(1) > context
        {
            let why = format!(
                "the prompt has {tokens} tokens, the model's context {context}; shorten the prompt"
            );
            return Self::beyond_context(item, &why, codec);
        }
        Ok(Self { item, rows, class_rows, prompt, is_too_long, is_beyond_context: false })
    }

    /// Refuses a task that is too long. A format that shortens prompts leaves it out instead.
    fn beyond_context(item: Item, why: &dyn Display, codec: &TextCodec) -> Result<Self> {
        if codec.format().prompting().layout.shorten_prompts_to.unwrap_or(0) == 0 {
            let mut hint = size_hint(&item, codec.format()).map_err(at(&item))?;
            if item.fewshot.is_some() {
                hint += "; fewer few-shot examples make it shorter too";
            }
            return Err(at(&item)(EngineError::input(format!(
                "{why}, or set `shorten_prompts_to` in the recipe (`eval --recipe`), which shortens \
                 long prompts and leaves out the rows that stay too long{hint}"
            ))));
        }
        let item = Item { texts: None, classes: None, question: None, expected: None, ..item };
        Ok(Self {
            item,
            rows: Vec::new(),
            class_rows: Vec::new(),
            prompt: None,
            is_too_long: false,
            is_beyond_context: true,
        })
    }

    pub(super) fn longest_row(&self) -> usize {
        self.rows.iter().chain(&self.class_rows).map(|row| row.input_ids.len()).max().unwrap_or(0)
    }

    /// Iterates over the texts whose likelihoods are measured, each with its rows.
    pub(super) fn measured(&self) -> impl Iterator<Item = (&Texts, &[TokenRow])> {
        let own = self.item.texts.as_ref().map(|texts| (texts, &self.rows[..]));
        let classes = self.item.classes.as_ref().map(|it| (&it.texts, &self.class_rows[..]));
        own.into_iter().chain(classes)
    }

    /// Returns the tokens of its longest sequence.
    fn tokens(&self, max_new_tokens: usize) -> usize {
        let answered = self.prompt.as_ref().map(|it| it.len().saturating_add(max_new_tokens));
        self.longest_row().max(answered.unwrap_or(0))
    }
}

/// Returns a function that puts the place of `item`, if it has one, before an error.
pub(super) fn at(item: &Item) -> impl Fn(EngineError) -> EngineError {
    |error| if item.place.is_empty() { error } else { error.at(&item.place) }
}

/// Returns the end of a refusal of a long task, which names the key that makes its images smaller.
pub(super) fn size_hint(item: &Item, format: &ModelFormat) -> Result<String> {
    if item.images.is_empty() {
        return Ok(String::new());
    }
    let key = vision_of(format)?.processor.size_key();
    Ok(key
        .map(|key| format!("; the recipe's `{key}` makes its images smaller"))
        .unwrap_or_default())
}

/// Refuses texts that are far beyond the model's context, before they are tokenised whole.
fn check_texts(item: &Item, codec: &TextCodec) -> Result<()> {
    match &item.texts {
        None | Some(Texts::Example(_)) => {}
        Some(Texts::Bare(text)) => codec.check_length(text)?,
        Some(Texts::Choices { context, choices, .. }) => {
            for choice in choices {
                codec.check_length(&format!("{} {choice}", context.text()))?;
            }
        }
    }
    item.question.as_ref().map_or(Ok(()), |question| codec.check_length(question.text()))
}

/// Returns the row in which `ids` follow a prompt, and alone have labels.
pub(super) fn completed(prompt: &Tokens, ids: &[u32]) -> TokenRow {
    let mut tokens = prompt.clone();
    let mut labels = vec![IGNORED; prompt.len()];
    for &id in ids {
        tokens.push(id);
        labels.push(i64::from(id));
    }
    tokens.map(|input_ids| Row { input_ids, labels })
}

/// Returns the rows of some `texts` of an item. `gap` separates a choice from a text prompt.
fn rows_of(
    texts: &Texts,
    gap: &str,
    item: &Item,
    codec: &TextCodec,
    spec: &ModelSpec,
) -> Result<Vec<TokenRow>> {
    let encoder = encoder_of(codec);
    Ok(match texts {
        Texts::Example(example) => {
            let with_examples = item.fewshot.as_ref().map(|it| it.before_row(example));
            vec![encoder.example(with_examples.as_ref().unwrap_or(example), spec)?]
        }
        Texts::Bare(text) => vec![encoder.bare_text(text, spec)?],
        Texts::Choices { context: chat @ Question::Chat(_), choices, .. } => {
            let prompt = prompt_tokens(codec, item.asked(chat), None)?;
            let row =
                |it: &String| codec.tokenizer().encode(it).map(|ids| completed(&prompt, &ids));
            choices.iter().map(row).collect::<Result<Vec<_>, _>>()?
        }
        Texts::Choices { context, choices, .. } => {
            let context = item.asked(context);
            let row = |choice: &String| encoder.continuation(&context, &format!("{gap}{choice}"));
            choices.iter().map(row).collect::<Result<Vec<_>, _>>()?
        }
    })
}
