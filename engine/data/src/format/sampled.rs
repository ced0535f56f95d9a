//! Pairs that `task: generate` has sampled. Their `prompt` is the whole prompt as the model got it,
//! so no layout, style, system prompt or variable of a later stage applies to them.

use fleetune_spec::Notice;
use fleetune_spec::recipe::{DataFormat, PromptStyle};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::columns::{Columns, text};
use super::images::RowImages;
use super::purpose::Purpose;
use super::{Kind, Line, Parser, Sample, Uses, cells, chats, preferences};
use crate::chat::conversation::{Message, Role};
use crate::chat::question::Question;
use crate::record::Record;
use crate::values::is_blank;

type Row = Map<String, Value>;

/// Column with the [`Form`]. It marks a row as a sampled pair.
pub(crate) const FORM: &str = "sampled_as";
/// Column with the answer that the input's row expects: its text, or else its message.
pub(crate) const EXPECTED: &str = "expected_completion";
/// Column that is [`CHOSEN_CUT`] if `chosen` was cut off. With another value it is the input's.
pub(crate) const CHOSEN_END: &str = "chosen_finish_reason";
pub(crate) const CHOSEN_CUT: &str = "truncated_continuation";
/// Column that is `length` if `rejected` was cut off.
pub(crate) const REJECTED_END: &str = "rejected_finish_reason";
/// Column with the variables of the chat template.
pub(crate) const VARIABLES: &str = chats::ARGUMENTS;

/// Form of the prompt of a sampled pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Form {
    /// Messages for the chat template.
    Chat,
    /// A text whose special tokens are spelled out.
    Plain,
    /// The same, with Alpaca's preamble.
    Alpaca,
    /// A text whose special tokens count.
    Rendered,
}

impl Form {
    /// Returns that of a row, if it is a sampled pair.
    pub(super) fn of(row: &Row) -> Option<Self> {
        Self::deserialize(row.get(FORM)?).ok()
    }

    fn style(self) -> Option<PromptStyle> {
        match self {
            Self::Chat => Some(PromptStyle::Chat),
            Self::Plain => Some(PromptStyle::Plain),
            Self::Alpaca => Some(PromptStyle::Alpaca),
            Self::Rendered => None,
        }
    }
}

/// Returns the message that the input of a sampled pair expects. `chosen` is only the best sample.
pub(crate) fn expected_of(row: &Row) -> Option<Value> {
    Form::of(row)?;
    Some(match row.get(EXPECTED).filter(|cell| !is_blank(cell))? {
        Value::String(text) => Message::new(Role::Assistant, text).value.into(),
        message @ Value::Object(_) => message.clone(),
        other => Message::new(Role::Assistant, other.to_string()).value.into(),
    })
}

impl Parser {
    /// Reads a sampled pair. Its other columns are those of the input, which rewards get.
    pub(super) fn sampled_pair(
        &mut self,
        mut row: Row,
        form: Form,
        purpose: Purpose,
    ) -> Result<Uses, String> {
        if purpose == Purpose::Learning && self.given.format != DataFormat::Preference {
            return Err("the row is a generated pair, which only a task such as `dpo` learns; \
                        for single completions, generate with `keep: best`"
                .into());
        }
        let cell = |name: &str| Some((name.to_owned(), row.get(name)?.clone()));
        let names = ["prompt", "chosen", "rejected", "tools", VARIABLES];
        let mut own: Row = names.into_iter().filter_map(cell).collect();
        if form == Form::Chat {
            cells::parse_lists(&mut own, DataFormat::Preference);
            cells::parse_messages(&mut own, DataFormat::Preference, &self.settings)?;
        }
        let images = RowImages::of(&row, &self.image_columns)?;
        let columns = Columns::new(&own);
        let question = match form {
            Form::Chat => {
                let messages = chats::messages(&columns, "prompt")?;
                Question::Chat(chats::conversation(messages, &columns)?)
            }
            Form::Rendered => Question::Text(text(&columns, "prompt")?.to_owned()),
            Form::Plain | Form::Alpaca => Question::Literal(text(&columns, "prompt")?.to_owned()),
        };
        self.shaper.styles.count(form.style());
        self.shaper.styles.has_tools |= matches!(&question, Question::Chat(it) if it.has_tools());
        self.note_other_prompt(&question);
        let mut uses =
            Uses { is_unasked: false, example: None, prompt: None, answer: None, by_layout: true };
        if !matches!(purpose, Purpose::Rewards | Purpose::Generation) {
            let are_cut = [(CHOSEN_END, CHOSEN_CUT), (REJECTED_END, "length")]
                .map(|(name, cut)| row.get(name).is_some_and(|end| end == cut));
            uses.example = Some(Some(example(&columns, form, are_cut, self.vocab_size)?));
        }
        if purpose != Purpose::Learning {
            let original = (purpose == Purpose::Generation).then(|| row.clone());
            row.shift_remove("prompt");
            let expected = if expected_of(&row).is_some() { EXPECTED } else { "chosen" };
            self.keep_columns(&row);
            let mut record = Record::of(&own["prompt"], &row.into());
            if let Some(original) = original {
                record.add_original(original);
            }
            let samples = vec![Sample::Prompt(question)];
            uses.prompt = Some(Line { samples, kind: Kind::Prompt(record, Some(expected.into())) });
        }
        // The prompt then has the identity of the row that it was sampled for.
        let lines = uses.example.iter_mut().flatten().chain(uses.prompt.as_mut());
        for sample in lines.flat_map(|line| line.samples.iter_mut()) {
            images.place(sample, &columns)?;
            if let Sample::Chat { conversation, .. }
            | Sample::Prompt(Question::Chat(conversation)) = sample
            {
                conversation.mark_default_system(&self.shaper.prompting);
            }
        }
        Ok(uses)
    }

    /// Adds a note if the result will be asked with another system prompt than the pair has.
    fn note_other_prompt(&mut self, question: &Question) {
        let Some(system) = self.shaper.prompting.system() else { return };
        let has_it = match question {
            Question::Chat(conversation) => conversation.system_text() == Some(system),
            Question::Text(text) | Question::Literal(text) => text.starts_with(system),
        };
        if !has_it {
            self.warnings.insert(Notice::note(
                "generated pairs keep the system prompt that they were sampled with, and in some \
                 it differs from this training's; set the same `system_prompt` for the \
                 generation and the training",
            ));
        }
    }
}

/// Parses the two completions. `are_cut` says which have no end.
fn example(
    columns: &Columns<'_>,
    form: Form,
    are_cut: [bool; 2],
    vocab_size: usize,
) -> Result<Line, String> {
    let Line { samples, kind } = preferences::pair(columns, vocab_size)?;
    let as_sampled = |sample: Sample| match sample {
        Sample::Text { prompt, completion } => {
            Sample::Literal { prompt, completion, is_written: form == Form::Rendered }
        }
        other => other,
    };
    let kind = if kind == Kind::Pair && are_cut.contains(&true) {
        Kind::UnendedPair(are_cut)
    } else {
        kind
    };
    Ok(Line { samples: samples.into_iter().map(as_sampled).collect(), kind })
}
