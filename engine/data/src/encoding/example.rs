//! Single rows in any format that trains, for measuring a loss without a recipe.

use std::sync::LazyLock;

use fleetune_spec::recipe::{DataSettings, OverLength, RowLayout};
use fleetune_spec::{ModelSpec, Recipe};
use serde_json::{Map, Value};

use super::earlier_turns::Chat;
use super::encode::Encoder;
use super::text::TextEncoder;
use crate::batch::{IGNORED, Row, TokenRow};
use crate::chat::question::Question;
use crate::format::{Kind, Line, Sample};
use crate::reading::Reading;
use crate::stored::RowRules;
use crate::{BasicError, Result};

/// Settings of a recipe that sets none.
pub(super) static DEFAULTS: LazyLock<DataSettings> = LazyLock::new(|| {
    let recipe = Recipe::read("model_name_or_path: model\ndataset_name: rows");
    recipe.expect("a recipe needs only these two keys").data
});

/// A row of training data. Of a pair, it is the chosen completion.
#[derive(Clone, Debug, PartialEq)]
pub struct Example {
    /// The sample, or why it is left out.
    sample: Result<Box<Sample>, &'static str>,
    is_preference: bool,
    assistant_only_loss: bool,
    completion_only_loss: bool,
    /// Whether the answers that a template rewrites get rows of their own.
    has_all_turns: bool,
    text_bytes: usize,
}

impl Example {
    /// Takes what the parser made of `columns`.
    pub(super) fn of(line: Option<Line>, columns: &Map<String, Value>, layout: &RowLayout) -> Self {
        let kind = line.as_ref().map(|line| &line.kind);
        let is_preference =
            matches!(kind, Some(Kind::Pair | Kind::UnendedPair(_) | Kind::Labelled(_)));
        let sample = match kind {
            Some(Kind::Unended) => Err("an answer that was cut off"),
            Some(Kind::Tie) => Err("equal completions"),
            Some(Kind::Labelled(false)) => Err("an undesirable completion"),
            _ => line.map(|mut line| line.samples.remove(0)).ok_or("an empty answer"),
        };
        Self {
            sample: sample.map(Box::new),
            is_preference,
            assistant_only_loss: layout.assistant_only_loss.unwrap_or(true),
            completion_only_loss: layout.completion_only_loss.unwrap_or(true),
            has_all_turns: false,
            text_bytes: columns.values().map(|value| value.to_string().len()).sum(),
        }
    }

    /// Returns it with or without rows for the answers that a template rewrites. A pair has none.
    pub(super) fn with_turns(self, has_all_turns: bool) -> Self {
        Self { has_all_turns: has_all_turns && !self.is_preference, ..self }
    }

    fn of_text(text: &str) -> Self {
        let line = Line { samples: vec![Sample::Plain(text.into())], kind: Kind::One };
        Self::of(Some(line), &Map::new(), &RowLayout::default())
    }

    /// Returns the example of a row that is left out because it asks nothing.
    pub(super) fn unasked() -> Self {
        Self {
            sample: Err("an empty prompt"),
            ..Self::of(None, &Map::new(), &RowLayout::default())
        }
    }

    /// Returns it with another sample, of which only the answer has a loss.
    pub(super) fn with_sample(&self, sample: Sample) -> Self {
        Self {
            sample: Ok(Box::new(sample)),
            assistant_only_loss: true,
            completion_only_loss: true,
            ..self.clone()
        }
    }

    pub(super) fn sample(&self) -> Option<&Sample> {
        self.sample.as_deref().ok()
    }

    /// Returns why no loss should be measured on the row, such as `an empty answer`.
    #[must_use]
    pub fn left_out(&self) -> Option<&'static str> {
        self.sample.as_ref().err().copied()
    }

    /// Returns the length of the row as JSON.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Returns the text of an example that is plain text.
    #[must_use]
    pub fn plain_text(&self) -> Option<&str> {
        match self.sample()? {
            Sample::Plain(text) => Some(text),
            _ => None,
        }
    }
}

impl TextEncoder {
    /// Returns the blocks that training makes of a plain text, with its BOS and EOS. Each has up to
    /// `block_tokens` tokens, fits the model's context, and has a token to predict.
    pub fn blocks(
        &self,
        text: &str,
        spec: &ModelSpec,
        block_tokens: usize,
    ) -> Result<Vec<TokenRow>> {
        let whole =
            self.example_within(&Example::of_text(text), spec, text.len().max(1))?.remove(0);
        let tokens = block_tokens.min(spec.max_position_embeddings).max(1);
        let blocks = whole.input_ids.chunks(tokens).zip(whole.labels.chunks(tokens));
        let blocks = blocks
            .map(|(ids, labels)| Row::labelled(ids.to_vec(), |at| at > 0 && labels[at] != IGNORED));
        Ok(blocks.filter(|it| it.supervised() > 0).map(TokenRow::from).collect())
    }

    /// Returns the row on which the loss of a column `text` is measured. A text with special tokens
    /// is rendered, and gets the tokens of training, unless training could not use it. Any other text
    /// gets no EOS.
    pub fn bare_text(&self, text: &str, spec: &ModelSpec) -> Result<TokenRow> {
        // Corpora such as WikiText write `<unk>` for rare words, and no template does.
        let is_rendered = text.split("<unk>").any(|part| self.tokenizer.specials().occur_in(part));
        if is_rendered && self.eos_id().is_ok() {
            let row = self.example(&Example::of_text(text), spec)?.remove(0);
            if row.supervised() > 0 {
                return Ok(row);
            }
        }
        self.continuation(&Question::Literal(String::new()), text)
    }

    /// Returns the tokens and labels that training makes of a row: the whole row, and then its earlier answers
    /// that the template rewrites. Of a row that is longer than the model's context, the end can be missing.
    ///
    /// # Errors
    /// If the row is left out, or the tokenizer or its chat template refuses it.
    pub fn example(&self, example: &Example, spec: &ModelSpec) -> Result<Vec<TokenRow>> {
        // The caller refuses a text beyond the context.
        self.example_within(example, spec, spec.max_position_embeddings)
    }

    /// Tokenises an example. A text far beyond `max_length` tokens is not tokenised to its end.
    fn example_within(
        &self,
        example: &Example,
        spec: &ModelSpec,
        max_length: usize,
    ) -> Result<Vec<TokenRow>> {
        let settings = DataSettings {
            max_length,
            over_length: OverLength::Drop,
            assistant_only_loss: example.assistant_only_loss,
            completion_only_loss: example.completion_only_loss,
            ..DEFAULTS.clone()
        };
        let reading = Reading::Examples(RowRules::Current);
        let encoder = Encoder { shared: self.clone(), words: None, settings, reading };
        let sample = example.sample.clone();
        let sample = sample.map_err(|why| BasicError::input(format!("the row has {why}")))?;
        let chat = if example.has_all_turns { Chat::of(&sample) } else { None };
        let mut whole = encoder.encode_sample(*sample)?;
        let turns = chat.map(|it| it.earlier_turns(&mut whole, &encoder)).transpose()?;
        let mut row = whole.row;
        let last = spec.head_rows() as i64 - 1;
        let ids = row.input_ids.iter().map(|id| i64::from(*id));
        if let Some(id) = ids.chain(row.labels.iter().copied()).find(|id| *id > last) {
            let why = format!("the row has the token id {id}, expected 0 to {last}");
            return Err(BasicError::input(why));
        }
        if example.is_preference && row.supervised() > 0 {
            row.label_completion();
        }
        Ok(std::iter::once(row).chain(turns.into_iter().flatten().map(|it| it.row)).collect())
    }
}
