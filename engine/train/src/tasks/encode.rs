//! Tasks as the tokens of one model.

use std::collections::BTreeSet;
use std::fmt::Display;

use fleetune_data::batch::TokenRow;
use fleetune_data::encoding::choices::AnswerForm;
use fleetune_data::tokens::Tokens;
use fleetune_data::{IGNORED, ModelFormat, Question};
use fleetune_model::generate::{Likelihood, TextCodec};
use fleetune_shared::ModelSpec;
use fleetune_shared::score_rules::Correction;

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
    pub(super) is_beyond_context: bool,
    /// Tokens that its expected answer needs with its end, if it exceeds the limit even without that.
    pub(super) tokens_needed: Option<usize>,
    /// The same for the text in a scorer's own `column`.
    pub(super) reference_tokens: Option<usize>,
    /// Limit of its answer, if long expected answers have raised the usual one.
    pub(super) raised_limit: Option<usize>,
    /// Whether it is a training row whose expected answer exceeds the limit, and is free text such as an essay or
    /// has scorers. No model gets an `exact_match` for such a row.
    pub(super) may_stay_unjudged: bool,
    /// Rules by which it is scored otherwise than before version 0.8.0.
    pub(super) corrections: BTreeSet<Correction>,
}

impl Encoded {
    pub(super) fn new(
        item: Item,
        codec: &TextCodec,
        spec: &ModelSpec,
        max_new_tokens: usize,
    ) -> Result<Self> {
        fleetune_shared::progress::advance();
        if let Err(why) = check_texts(&item, codec) {
            return Self::beyond_context(item, &why, codec);
        }
        let context = spec.max_position_embeddings;
        let own = item.texts.as_ref().map(|texts| rows_of(texts, None, &item, codec, spec));
        let rows = own.transpose().map_err(at(&item))?.unwrap_or_default();
        let of_classes =
            |ClassChoices { texts, form }: &_| rows_of(texts, Some(form), &item, codec, spec);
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
        let prompt = item.question.as_ref().map(|it| codec.prompt(item.asked(it), None));
        let prompt = prompt.transpose().map_err(at(&item))?;
        if let Some(tokens) = prompt.as_ref().map(|prompt| prompt.len())
            && tokens + max_new_tokens.min(1) > context
        {
            let why = format!(
                "the prompt has {tokens} tokens, the model's context {context}; shorten the prompt"
            );
            return Self::beyond_context(item, &why, codec);
        }
        let mut task = Self { rows, class_rows, prompt, ..Self::without_tokens(item) };
        let expected_tokens = task.expected_tokens(codec).map_err(at(&task.item))?;
        if task.item.is_calling_turn {
            // The loss of the turn is a part of that of its row.
            (task.rows, task.item.texts) = (Vec::new(), None);
        }
        // An answer that lacks only its end is right.
        let exceeds = |tokens: &usize| tokens.saturating_sub(1) > max_new_tokens;
        task.tokens_needed = Some(expected_tokens).filter(exceeds);
        let reference = task.item.own_reference.as_deref().map(|text| tokens_of(text, codec));
        task.reference_tokens = reference.transpose().map_err(at(&task.item))?.filter(exceeds);
        task.raised_limit = task.limit_for_expected(max_new_tokens, context);
        task.may_stay_unjudged = task.item.is_training_row
            && task.tokens_needed.is_some()
            && (task.item.expects_free_text(codec.markup())
                || task.item.is_scored && task.is_cut_off());
        let is_long = task.item.is_training_row && expected_tokens > max_new_tokens;
        let is_whole_example =
            matches!(task.item.texts, Some(Texts::Example(_))) && task.item.block_tokens.is_none();
        let corrections = [
            (Correction::EarlierTurns, is_whole_example && task.rows.len() > 1),
            (Correction::LongAnswers, is_long && task.item.is_judged()),
            (Correction::RenderedChoices, task.has_rendered_choices(codec)?),
            (Correction::RenderedExamples, task.item.has_corrected_examples),
        ];
        task.corrections = corrections.into_iter().filter(|it| it.1).map(|it| it.0).collect();
        Ok(task)
    }

    fn without_tokens(item: Item) -> Self {
        Self {
            item,
            rows: Vec::new(),
            class_rows: Vec::new(),
            prompt: None,
            is_beyond_context: false,
            tokens_needed: None,
            reference_tokens: None,
            raised_limit: None,
            may_stay_unjudged: false,
            corrections: BTreeSet::new(),
        }
    }

    /// Returns the tokens of its shortest right answer with its end; 0 if it expects none.
    fn expected_tokens(&self, codec: &TextCodec) -> Result<usize> {
        let Some(prompt) = &self.prompt else { return Ok(0) };
        if let ([row, ..], true) = (&self.rows[..], self.item.is_training_row) {
            let last = row.labels.iter().rposition(|label| *label != IGNORED);
            return Ok(last.map_or(0, |it| it + 1).saturating_sub(prompt.len()));
        }
        let mut lengths = Vec::new();
        for text in self.item.accepted_texts(codec.markup()) {
            lengths.push(tokens_of(&text, codec)?);
        }
        Ok(lengths.into_iter().min().unwrap_or(0))
    }

    /// Returns the limit that its expected answer needs in place of the `usual` one, if the model's `context` holds
    /// that answer. Twice its tokens leave room for another wording, and bound the time of a model that never ends.
    fn limit_for_expected(&self, usual: usize, context: usize) -> Option<usize> {
        let prompt = self.prompt.as_ref().filter(|_| self.item.limit_follows_answer)?;
        let own = self.tokens_needed.unwrap_or(0);
        // The rows of a prompt share one answer.
        let shared = self.item.repeat.map_or(0, |it| it.answer_tokens_max);
        let limit = shared.max(2 * own.max(self.reference_tokens.unwrap_or(0)));
        (limit > usual && prompt.len() + own <= context + 1).then_some(limit)
    }

    /// Returns whether the token limit cuts off its expected answer.
    pub(super) fn is_cut_off(&self) -> bool {
        self.tokens_needed.is_some() && self.raised_limit.is_none() && !self.item.only_declines()
    }

    /// Returns whether its right choice has other tokens than the prompt and the bare choice, which
    /// versions before 0.8.0 joined.
    fn has_rendered_choices(&self, codec: &TextCodec) -> Result<bool> {
        let Some((Texts::Choices { context, choices, answer }, rows)) =
            self.measured().find(|(texts, _)| matches!(texts, Texts::Choices { .. }))
        else {
            return Ok(false);
        };
        if !matches!(context, Question::Chat(_)) {
            return Ok(self.item.classes.as_ref().is_some_and(|it| it.form.has_end));
        }
        let prompt = codec.prompt(self.item.asked(context), None)?;
        let bare = codec.tokenizer().encode(&choices[*answer])?;
        Ok(rows[*answer].input_ids != [prompt.ids(), &bare[..]].concat())
    }

    /// Returns whether the task is a training row whose expected answer exceeds the token limit.
    pub(super) fn is_long_training_row(&self) -> bool {
        self.item.is_training_row && self.is_cut_off()
    }

    /// Takes a row that may stay unjudged out of `exact_match`, or a short one among essays, whose score would pass
    /// for that of the file. Its answer is then generated only for scorers.
    pub(super) fn leave_unjudged(&mut self) {
        if self.may_stay_unjudged || self.item.is_training_row && self.item.limit_follows_answer {
            self.corrections.remove(&Correction::LongAnswers);
            self.item.is_only_scored = self.item.is_scored;
            if !self.item.is_scored {
                (self.prompt, self.raised_limit) = (None, None);
            }
        }
    }

    /// Refuses a task that is too long. A format that shortens prompts leaves it out instead.
    fn beyond_context(item: Item, why: &dyn Display, codec: &TextCodec) -> Result<Self> {
        if codec.format().prompting().layout.shorten_prompts_to.unwrap_or(0) == 0 {
            if item.plain_text().is_some() {
                let why =
                    format!("{why}, or measure it in blocks with `eval --block-tokens COUNT`");
                return Err(at(&item)(EngineError::input(why)));
            }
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
        Ok(Self { is_beyond_context: true, ..Self::without_tokens(item) })
    }

    pub(super) fn longest_row(&self) -> usize {
        self.rows.iter().chain(&self.class_rows).map(|row| row.input_ids.len()).max().unwrap_or(0)
    }

    /// Iterates over the texts whose likelihoods are measured, each with its rows.
    pub(super) fn measured(&self) -> impl Iterator<Item = (&Texts, &[TokenRow])> {
        // Each block of a long text is a step of the progress.
        let count = if self.item.block_tokens.is_some() { 1 } else { self.rows.len().max(1) };
        let own = self.item.texts.iter().cycle().zip(self.rows.chunks(count));
        let classes = self.item.classes.as_ref().map(|it| (&it.texts, &self.class_rows[..]));
        own.chain(classes)
    }

    /// Returns the tokens of its longest sequence.
    pub(super) fn tokens(&self, max_new_tokens: usize) -> usize {
        let limit = self.raised_limit.unwrap_or(max_new_tokens);
        let answered = self.prompt.as_ref().map(|it| it.len().saturating_add(limit));
        self.longest_row().max(answered.unwrap_or(0))
    }
}

/// Returns the fewest tokens of a reply with this text, and with its end.
fn tokens_of(text: &str, codec: &TextCodec) -> Result<usize> {
    let (text, tokenizer) = (text.trim(), codec.tokenizer());
    // A word can have fewer tokens after a space.
    Ok(tokenizer.encode(text)?.len().min(tokenizer.encode(&format!(" {text}"))?.len()) + 1)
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
    let key = format.vision()?.processor.size_key();
    Ok(key
        .map(|key| format!("; the recipe's `{key}` makes its images smaller"))
        .unwrap_or_default())
}

/// Refuses texts that are far beyond the model's context, before they are tokenised whole.
fn check_texts(item: &Item, codec: &TextCodec) -> Result<()> {
    match &item.texts {
        None | Some(Texts::Example(_)) => {}
        Some(Texts::Bare(_)) if item.block_tokens.is_some() => {}
        Some(Texts::Bare(text)) => codec.check_length(text)?,
        Some(Texts::Choices { context, choices, .. }) => {
            for choice in choices {
                codec.check_length(&format!("{} {choice}", context.text()))?;
            }
        }
    }
    item.question.as_ref().map_or(Ok(()), |question| codec.check_length(question.text()))
}

/// Returns the rows of some `texts` of an item. Classes come with their `form`.
fn rows_of(
    texts: &Texts,
    form: Option<&AnswerForm>,
    item: &Item,
    codec: &TextCodec,
    spec: &ModelSpec,
) -> Result<Vec<TokenRow>> {
    let encoder = codec.encoder();
    if let Some((text, tokens)) = item.plain_text().zip(item.block_tokens) {
        return Ok(encoder.blocks(text, spec, tokens)?);
    }
    Ok(match texts {
        Texts::Example(example) => {
            let with_examples = item.fewshot.as_ref().map(|it| it.before_row(example));
            encoder.example(with_examples.as_ref().unwrap_or(example), spec)?
        }
        Texts::Bare(text) => vec![encoder.bare_text(text, spec)?],
        Texts::Choices { context, choices, .. } => {
            let before = item.gap_before_choice(context, None).into();
            let usual = AnswerForm { before, ..AnswerForm::default() };
            encoder.choices(&item.asked(context), choices, form.unwrap_or(&usual))?
        }
    })
}
