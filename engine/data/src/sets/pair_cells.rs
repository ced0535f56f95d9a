//! Cells of a sampled pair, which [`crate::format::sampled`] reads back to the tokens of its prompt.

use fleetune_spec::recipe::{DataSettings, PromptStyle};
use serde_json::{Map, Value, json};

use super::prompts::{Prompt, Prompts};
use crate::chat::model_format::ModelFormat;
use crate::chat::question::Question;
use crate::chat::reply::Reply;
use crate::chat::schema::without_null_padding;
use crate::chat::tokenizer::Tokenizer;
use crate::class_codes::{Recoding, layout_of};
use crate::encoding::asked::RowReader;
use crate::format::answered;
use crate::format::sampled::{
    CHOSEN_CUT, CHOSEN_END, EXPECTED, FORM, Form, REJECTED_END, VARIABLES,
};
use crate::tokens::Tokens;
use crate::{BasicError, Result};

type Row = Map<String, Value>;

/// Maker of the cells that turn a row of prompts into a pair.
#[derive(Clone, Debug)]
pub struct PairCells {
    reader: RowReader,
    settings: DataSettings,
    tokenizer: Tokenizer,
    style: Option<PromptStyle>,
    /// First prompt of each file, with the translation of its classes; empty if none needs one.
    recodings: Vec<(usize, Recoding)>,
}

impl PairCells {
    /// Columns that it writes, apart from those that have the same meaning in the input.
    pub const COLUMNS: [&str; 6] = ["prompt", "chosen", "rejected", REJECTED_END, EXPECTED, FORM];

    /// Column and value that it adds if the chosen reply did not end.
    pub const CUT_CHOSEN: (&str, &str) = (CHOSEN_END, CHOSEN_CUT);

    /// Takes prompts with the format and the recipe's own settings by which they were read.
    ///
    /// # Errors
    /// If a template over the columns does not compile, or if the files cannot be read again.
    pub fn new(prompts: &Prompts, format: &ModelFormat, settings: &DataSettings) -> Result<Self> {
        let settings = settings.inheriting(format.prompting());
        let layout = layout_of(&settings);
        let origin = &prompts.rows.origin;
        let recodings = origin.files.iter().map(|path| Recoding::of_file(path, &layout));
        let recodings = recodings.collect::<Result<Vec<_>>>()?;
        let is_recoded = recodings.iter().any(Recoding::changes_rows);
        let starts = if is_recoded { origin.starts()? } else { Vec::new() };
        Ok(Self {
            reader: RowReader::of(format)?,
            settings,
            recodings: starts.into_iter().zip(recodings).collect(),
            tokenizer: format.tokenizer().clone(),
            style: prompts.style(),
        })
    }

    /// Returns the assistant's message that an evaluation expects for the `original` row of the
    /// prompt with this index. A row has none if the model's `id2label` or `completion_template`
    /// cannot read its label; the loading of the prompts has a note about such rows.
    ///
    /// # Errors
    /// If the row is invalid even as a request.
    pub fn expected(&self, index: usize, mut original: Row) -> Result<Option<Value>> {
        if let Some((_, recoding)) = self.recodings.iter().rfind(|(start, _)| *start <= index) {
            recoding.apply(&mut original);
        }
        match self.reader.read(&original) {
            Ok(row) => Ok(row.answer),
            // A request is read as a prompt of a generation is: without such a label.
            Err(_) if self.reader.unasked_columns(&original).is_ok() => Ok(None),
            Err(why) => Err(BasicError::Input(why)),
        }
    }

    /// Returns the cells for the chosen and the rejected reply. `are_cut` says which did not end.
    ///
    /// # Errors
    /// If `prompt` is none that [`Prompts`] gives.
    pub fn of(
        &self,
        prompt: &Prompt,
        replies: [&Reply; 2],
        are_cut: [bool; 2],
        expected: Option<&Value>,
    ) -> Result<Row> {
        let (form, mut cells) = match &prompt.prompt {
            Value::Array(messages) => (Form::Chat, self.of_chat(prompt, messages, replies)?),
            Value::String(text) => {
                let [chosen, rejected] = replies.map(|reply| json!(reply.raw));
                (self.form_of_text(prompt, text)?, pair(json!(text), chosen, rejected))
            }
            _ => return Err(BasicError::input("a pair needs its prompt as text or messages")),
        };
        if are_cut[0] {
            cells.insert(CHOSEN_END.into(), CHOSEN_CUT.into());
        }
        let end = if are_cut[1] { "length" } else { "stop" };
        cells.insert(REJECTED_END.into(), end.into());
        if let Some(message) = expected {
            let is_text = message.as_object().is_some_and(|keys| keys.len() == 2);
            let cell = if is_text { &message["content"] } else { message };
            cells.insert(EXPECTED.into(), cell.clone());
        }
        cells.insert(FORM.into(), json!(form));
        Ok(cells)
    }

    fn of_chat(&self, prompt: &Prompt, messages: &[Value], replies: [&Reply; 2]) -> Result<Row> {
        let whole = answered(messages, &prompt.columns, "", &self.settings);
        let whole = whole.map_err(BasicError::Input)?;
        let mut messages = messages.to_vec();
        // Both completions continue an answer that the prompt begins.
        let begun = messages.pop_if(|last| last["role"] == "assistant");
        let [chosen, rejected] = replies.map(|reply| {
            let mut answer = begun.clone().unwrap_or_else(|| json!({"role": "assistant"}));
            let text = answer["content"].as_str().unwrap_or_default().to_owned() + &reply.content;
            answer["content"] = json!(text);
            if !reply.reasoning.is_empty() {
                answer["reasoning_content"] = json!(reply.reasoning);
            }
            if !reply.calls.is_empty() {
                answer["tool_calls"] = json!(reply.tool_calls());
            }
            json!([answer])
        });
        let mut cells = pair(messages.into(), chosen, rejected);
        if let Some(tools) = whole.tools {
            // Nulls are kept only in JSON text.
            let is_kept = without_null_padding(&tools) == tools;
            cells.insert("tools".into(), if is_kept { tools } else { tools.to_string().into() });
        }
        if !whole.arguments.is_empty() {
            cells.insert(VARIABLES.into(), whole.arguments.into());
        }
        Ok(cells)
    }

    fn form_of_text(&self, prompt: &Prompt, text: &str) -> Result<Form> {
        if self.tokenizer.specials().occur_in(text) {
            let spelled = Tokens::of_text(&Question::Literal(text.into()), true, &self.tokenizer)?;
            if spelled.into_holder() != prompt.input_ids {
                return Ok(Form::Rendered);
            }
        }
        Ok(if self.style == Some(PromptStyle::Alpaca) { Form::Alpaca } else { Form::Plain })
    }
}

fn pair(prompt: Value, chosen: Value, rejected: Value) -> Row {
    let cells = [("prompt", prompt), ("chosen", chosen), ("rejected", rejected)];
    cells.into_iter().map(|(name, cell)| (name.to_owned(), cell)).collect()
}
