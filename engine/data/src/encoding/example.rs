//! Single rows in any format that trains, for measuring a loss without a recipe.

use std::sync::LazyLock;

use fleetune_spec::recipe::{DataFormat, DataSettings, OverLength};
use fleetune_spec::{ModelSpec, Recipe};
use serde_json::{Map, Value};

use super::encode::Encoder;
use crate::batch::Row;
use crate::chat::tokenizer::Tokenizer;
use crate::compat::RowRules;
use crate::format::{Line, Parser, Sample, format_with_preferences};
use crate::{BasicError, Result};

/// Settings of a recipe that sets none.
static DEFAULTS: LazyLock<DataSettings> = LazyLock::new(|| {
    let recipe = Recipe::read("model_name_or_path: model\ndataset_name: rows");
    recipe.expect("a recipe needs only these two keys").data
});

/// A row of training data. Of a pair, it is the chosen completion.
#[derive(Clone, Debug, PartialEq)]
pub struct Example {
    columns: Map<String, Value>,
    format: DataFormat,
    left_out: Option<&'static str>,
}

impl Example {
    /// Checks a row. Returns `None` if its columns are those of no format.
    ///
    /// # Errors
    /// A message with the column that is missing or invalid.
    pub fn read(columns: &Map<String, Value>) -> Result<Option<Self>, String> {
        let Some(format) = format_with_preferences(columns) else { return Ok(None) };
        let mut example = Self { columns: columns.clone(), format, left_out: None };
        example.left_out = example.sample(true, usize::MAX)?.err();
        Ok(Some(example))
    }

    /// Returns why no loss should be measured on the row, such as `an empty answer`.
    #[must_use]
    pub fn left_out(&self) -> Option<&'static str> {
        self.left_out
    }

    /// Returns the length of the row as JSON.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.columns.values().map(|value| value.to_string().len()).sum()
    }

    /// Returns the tokens and labels that training with default settings makes of the row. Of a
    /// row that is longer than the model's context, the end can be missing.
    ///
    /// # Errors
    /// If the row is left out, or the tokenizer or its chat template refuses it.
    pub fn encode(&self, tokenizer: &Tokenizer, spec: &ModelSpec) -> Result<Row> {
        // A text far beyond the context is then not tokenised to its end. The caller refuses it.
        let (max_length, over_length) = (spec.max_position_embeddings, OverLength::Drop);
        let settings = DataSettings { max_length, over_length, ..DEFAULTS.clone() };
        let encoder = Encoder::new(tokenizer, spec, &settings)?;
        let sample = self.sample(encoder.template.is_some(), spec.vocab_size);
        let sample = sample.and_then(|sample| sample.map_err(|why| format!("the row has {why}")));
        let mut row = encoder.encode_sample(sample.map_err(BasicError::Input)?)?.row;
        if matches!(self.format, DataFormat::Preference | DataFormat::Kto) && row.supervised() > 0 {
            row.label_completion();
        }
        Ok(row)
    }

    /// Returns the sample, or why it is left out.
    fn sample(
        &self,
        has_template: bool,
        vocab_size: usize,
    ) -> Result<Result<Sample, &'static str>, String> {
        let mut parser = Parser::new(&DEFAULTS, has_template, vocab_size, RowRules::Current);
        parser.format = self.format;
        Ok(match parser.parse(self.columns.clone(), |_| {})? {
            None | Some(Line::Prompt(_)) => Err("an empty answer"),
            Some(Line::Labelled(_, false)) => Err("an undesirable completion"),
            Some(Line::One(sample) | Line::Labelled(sample, true)) => Ok(sample),
            Some(Line::Pair(pair)) => {
                let [chosen, _] = *pair;
                Ok(chosen)
            }
        })
    }
}
