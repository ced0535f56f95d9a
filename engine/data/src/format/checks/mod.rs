//! Checks for data that loads without an error, but would teach something other than its author meant.
//!
//! No check changes a row. The warnings about rows are stored with their tokens, so all commands give
//! the same ones. Files are checked for [`splits`] where they are selected, because their names in the data set are
//! known only there.

pub(super) mod flags;
mod images;
mod leak;
pub mod pairs;
pub(crate) mod splits;

use std::mem::discriminant;

use fleetune_spec::Notice;
use serde_json::{Map, Value};

use self::leak::{Exchange, LeakCheck};
use super::{Kind, Line, Sample};
use crate::chat::conversation::{Message, Role};

/// Fault of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// A pair has no prompt. This column may have its question.
    PairWithoutPrompt(Option<String>),
    /// The completions of a pair follow different prompts.
    DifferentPrompts,
    /// `prompt_template` reads this column, which is the label.
    LabelInTemplate(String),
    /// This column is meant for images, but the layout leaves it out.
    UnshownColumn(String),
    /// This column names an image that the model does not get.
    UnshownFile(String),
    /// This mark of an image stays text.
    ImageMark(&'static str),
    /// The mark of a bounding box stays text.
    BoxMark,
    /// This key and value would exclude a whole row.
    RowFlag(String),
    /// This key and value would exclude a part of a message.
    PartFlag(String),
    /// An excluded turn is learned, because this key of the recipe is false.
    TurnFlag(&'static str),
    /// An excluded turn is learned as part of a preference's completion.
    TurnFlagInPreference,
}

impl Finding {
    /// Returns its warning if it is a fault of the layout, which also concerns an evaluation.
    pub(crate) fn layout_warning(&self) -> Option<Notice> {
        matches!(self, Self::LabelInTemplate(_) | Self::UnshownColumn(_)).then(|| {
            let (fault, remedy) = self.fault_and_remedy();
            Notice::warning(format!("{fault}; {remedy}"))
        })
    }

    fn fault_and_remedy(&self) -> (String, String) {
        match self {
            Self::PairWithoutPrompt(column) => (
                "the answers of a pair follow no prompt".into(),
                format!(
                    "give each pair its question, or name that column in \
                     `dataset_columns: {{instruction: {}}}`",
                    column.as_deref().unwrap_or("NAME")
                ),
            ),
            Self::DifferentPrompts => (
                "the answers of a pair follow different prompts".into(),
                "begin `chosen` and `rejected` with the same messages, or leave the row out".into(),
            ),
            Self::LabelInTemplate(column) => (
                format!("`prompt_template` reads the column `{column}`, which is the answer"),
                "leave it out".into(),
            ),
            Self::UnshownColumn(column) | Self::UnshownFile(column) => (
                format!("the model does not see the images of column `{column}`"),
                format!("to show them, set `dataset_columns: {{image: {column}}}`"),
            ),
            Self::ImageMark(mark) => (
                format!("the mark `{mark}` gets no image and stays text"),
                "write `<image>` for each image, and give its path in the column `images` or in \
                 that of `dataset_columns: {image: NAME}`"
                    .into(),
            ),
            Self::BoxMark => (
                "the mark `<bbox>` gets no coordinates and stays text".into(),
                "write them in its place".into(),
            ),
            Self::RowFlag(flag) => (
                format!("`{flag}` on a row is ignored, so the row is learned"),
                "remove such rows from the file".into(),
            ),
            Self::PartFlag(flag) => (
                format!("`{flag}` on a part of a message is ignored, so the part is learned"),
                "set it on the whole message, or move the part into the prompt".into(),
            ),
            Self::TurnFlag(key) => (
                "a turn's `train: false` or similar key is ignored, so the turn is learned".into(),
                format!("set `{key}: true`"),
            ),
            Self::TurnFlagInPreference => (
                "a turn's `train: false` or similar key is ignored inside a completion".into(),
                "end the completion before that turn, or move the turn into the prompt".into(),
            ),
        }
    }
}

/// The first finding of one kind, its place, and the number of rows with that kind.
struct Tally {
    first: Finding,
    place: String,
    rows: u64,
}

/// Checks of the rows of one data set.
#[derive(Default)]
pub(crate) struct RowChecks {
    /// Whether the model takes images.
    sees: bool,
    /// Column of the present row that names an image, and that name.
    named_image: Option<(String, String)>,
    rows: u64,
    tallies: Vec<Tally>,
    leaks: LeakCheck,
    splits: splits::SplitColumns,
}

impl RowChecks {
    pub(crate) fn new(sees: bool) -> Self {
        Self { sees, ..Self::default() }
    }

    /// Takes the next row as its file has it.
    pub(crate) fn begin_row(&mut self, row: &Map<String, Value>) {
        self.splits.add(row);
        self.named_image = if self.sees { images::named_image(row) } else { None };
    }

    /// Checks the `line` that this row has become. `findings` are those of its parser.
    pub(crate) fn end_row(&mut self, line: &Line, mut findings: Vec<Finding>, place: &str) {
        let Some(sample) = line.samples.first() else { return };
        self.rows += 1;
        if self.sees && !findings.iter().any(|it| matches!(it, Finding::UnshownColumn(_))) {
            findings.extend(images::check(sample, self.named_image.take()));
        }
        if line.kind == Kind::One
            && !findings.iter().any(|it| matches!(it, Finding::LabelInTemplate(_)))
        {
            self.leaks.offer(|| exchange_of(sample, place));
        }
        for first in findings {
            let kind = discriminant(&first);
            match self.tallies.iter_mut().find(|it| discriminant(&it.first) == kind) {
                Some(tally) => tally.rows += 1,
                None => self.tallies.push(Tally { first, place: place.to_owned(), rows: 1 }),
            }
        }
    }

    /// Returns one warning for each kind of fault.
    pub(crate) fn warnings(&self) -> Vec<Notice> {
        let all = self.rows;
        let mut warnings = Vec::from_iter(self.splits.warning().map(Notice::warning));
        for Tally { first, place, rows } in &self.tallies {
            // A column of sources can name a few images among its other files.
            if matches!(first, Finding::UnshownFile(_)) && 2 * rows <= all {
                continue;
            }
            warnings.push(first.layout_warning().unwrap_or_else(|| {
                let (fault, remedy) = first.fault_and_remedy();
                Notice::warning(format!(
                    "in {rows} of {all} rows, {fault} (first: {place}); {remedy}"
                ))
            }));
        }
        warnings.extend(self.leaks.example().map(|place| {
            Notice::warning(format!(
                "in most rows, the prompt contains the answer (such as {place}); unless the task \
                 is to copy it, remove the answer from the prompt, or choose other columns in \
                 `prompt_template`"
            ))
        }));
        warnings
    }
}

/// Returns the last answer of a sample with its prompt. That leaves out earlier answers and the results
/// of tools, which an answer may well repeat.
fn exchange_of(sample: &Sample, place: &str) -> Option<Exchange> {
    match sample {
        Sample::Text { prompt, completion } | Sample::Literal { prompt, completion, .. } => {
            Exchange::new(prompt, completion, false, place)
        }
        Sample::Chat { conversation, .. } => {
            let last = conversation.assistant_turns().last()?;
            let before = conversation.messages[..last].iter();
            let asked = before.filter(|it| matches!(it.role, Role::System | Role::User));
            let prompt = Vec::from_iter(asked.filter_map(Message::content)).join("\n");
            let answer = conversation.messages[last].content()?;
            Exchange::new(&prompt, answer, conversation.has_images(), place)
        }
        _ => None,
    }
}
