//! Checks for data that loads without an error, but would teach something other than its author meant.
//!
//! Each [`Finding`] has a [`Treatment`]. The notices about rows are stored with their tokens, so all commands
//! give the same ones.

mod classes;
pub(crate) mod flags;
mod images;
mod leak;
pub mod pairs;
pub mod passages;
pub mod splits;
pub mod tags;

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
    /// This column of the answer also becomes the system message.
    AnswerAsSystem(String),
    /// This column becomes the system message in place of `system_prompt`.
    OtherSystem(String),
    /// The question is about the text or the options in a column that the layout does not read. That is no fault if the
    /// text `is_quoted` in the prompt. Unless the column `is_named` as a passage, only the length of its text shows one.
    UnreadPassage { column: String, can_be_input: bool, is_quoted: bool, is_named: bool },
    /// This column is meant for images, but the layout leaves it out.
    UnshownColumn(String),
    /// This column names an image that the model does not get.
    UnshownFile(String),
    /// This mark of an image stays text.
    ImageMark(&'static str),
    /// The mark of a bounding box stays text.
    BoxMark,
    /// This key and value exclude a whole row.
    RowFlag(String),
    /// The same in stored work, which learns the row.
    IgnoredRowFlag(String),
    /// This key and value would exclude a part of a message.
    PartFlag(String),
    /// An excluded turn is learned, because this key of the recipe is false.
    TurnFlag(&'static str),
    /// An excluded turn is learned as part of a preference's completion.
    TurnFlagInPreference,
}

/// What becomes of the rows with a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    /// They are used, with a warning.
    Warning,
    /// The same, but the data is refused if most rows have it.
    RefusalOfMost,
    /// The data is refused.
    Refusal,
    /// They are left out with a warning, and the data is refused if most rows have it.
    Omission,
    /// They are left out as their author asks.
    Exclusion,
}

/// Facts about a run that decide the [`Treatment`] of its findings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope {
    /// Whether the model takes images.
    pub(crate) sees: bool,
    /// `false` for stored work, whose rows stay as they were.
    pub(crate) mends_rows: bool,
    /// Whether the rows are only answered, and nothing is learned.
    pub(crate) generates: bool,
    /// Whether a `prompt_template` says which columns the model gets.
    pub(crate) chooses_columns: bool,
    /// Whether the recipe leaves it to the rows to show that they are plain text.
    pub(crate) infers_text: bool,
    /// Whether `sample_by` says which part of a text is a row.
    pub(crate) has_text_unit: bool,
    /// Whether rows of several splits are asked for.
    pub(crate) takes_several_splits: bool,
}

impl Finding {
    fn treatment(&self, scope: Scope) -> Treatment {
        match self {
            _ if !scope.mends_rows => Treatment::Warning,
            Self::RowFlag(_) => Treatment::Exclusion,
            Self::DifferentPrompts | Self::PartFlag(_) | Self::TurnFlagInPreference => {
                Treatment::Omission
            }
            Self::UnreadPassage { .. } => Treatment::RefusalOfMost,
            Self::LabelInTemplate(_) | Self::AnswerAsSystem(_) if !scope.generates => {
                Treatment::Refusal
            }
            Self::UnshownColumn(_) | Self::UnshownFile(_)
                if scope.sees && !scope.chooses_columns =>
            {
                Treatment::RefusalOfMost
            }
            Self::PairWithoutPrompt(Some(_)) | Self::ImageMark(_) | Self::BoxMark => {
                Treatment::RefusalOfMost
            }
            // The recipe asks for these, or the row has nothing that could be read instead.
            Self::PairWithoutPrompt(None)
            | Self::LabelInTemplate(_)
            | Self::AnswerAsSystem(_)
            | Self::OtherSystem(_)
            | Self::UnshownColumn(_)
            | Self::UnshownFile(_)
            | Self::IgnoredRowFlag(_)
            | Self::TurnFlag(_) => Treatment::Warning,
        }
    }

    /// Returns its warning if it is a fault of the layout, which also concerns an evaluation.
    pub(crate) fn layout_warning(&self) -> Option<Notice> {
        matches!(
            self,
            Self::LabelInTemplate(_)
                | Self::AnswerAsSystem(_)
                | Self::OtherSystem(_)
                | Self::UnshownColumn(_)
        )
        .then(|| {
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
                     `dataset_columns: {{instruction: {}}}`; to rank bare texts, keep only `chosen` \
                     and `rejected`",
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
            Self::AnswerAsSystem(column) => (
                format!(
                    "the column `{column}` is in the answer, and also becomes the system message"
                ),
                format!("set `dataset_columns: {{label: {column}}}`, or rename it"),
            ),
            Self::OtherSystem(column) => (
                format!("the column `{column}` replaces `system_prompt` in the rows that fill it"),
                "if it is no system message, read it in `prompt_template`, or rename it".into(),
            ),
            Self::UnreadPassage { column, can_be_input, .. } => {
                let shown = match *can_be_input {
                    true => format!("add `input: {column}` to `dataset_columns`"),
                    false => {
                        format!("write `{{{{ {column} }}}}` and the question in `prompt_template`")
                    }
                };
                (
                    format!("the question does not get the text of column `{column}`"),
                    format!(
                        "to show it, {shown}; to leave it out, write only the question in \
                         `prompt_template`, such as \"{{{{ question }}}}\""
                    ),
                )
            }
            Self::UnshownColumn(column) | Self::UnshownFile(column) => (
                format!("the model does not see the images of column `{column}`"),
                format!(
                    "to show them, set `dataset_columns: {{image: {column}}}`; to leave them out, \
                     remove that column, or choose the others in `prompt_template`"
                ),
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
                format!("`{flag}` excludes the row from training"),
                "`dataset_split: all` takes such rows too".into(),
            ),
            Self::IgnoredRowFlag(flag) => (
                format!("`{flag}` on a row is ignored, so the row is learned"),
                "remove `defaults_edition` from the recipe, and train again".into(),
            ),
            Self::PartFlag(flag) => (
                format!("`{flag}` on a part of a message cannot be followed"),
                "set it on the whole message, or move the part into the prompt".into(),
            ),
            Self::TurnFlag(key) => (
                "a turn's `train: false` or similar key is ignored, so the turn is learned".into(),
                format!("set `{key}: true`"),
            ),
            Self::TurnFlagInPreference => (
                "a turn's `train: false` or similar key cannot be followed inside a completion"
                    .into(),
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

impl Tally {
    /// Describes the fault in some of `all` rows, with its remedy. `effect` follows the fault.
    fn text(&self, all: u64, effect: &str) -> String {
        let Self { first, place, rows } = self;
        let (fault, remedy) = first.fault_and_remedy();
        format!("in {rows} of {all} rows, {fault}{effect} (first: {place}); {remedy}")
    }
}

/// Checks of the rows of one data set.
#[derive(Default)]
pub(crate) struct RowChecks {
    scope: Scope,
    /// Column of the present row that names an image, and that name.
    named_image: Option<(String, String)>,
    rows: u64,
    /// Number of rows whose prompt has the text of their passage.
    quoted_passages: u64,
    tallies: Vec<Tally>,
    leaks: LeakCheck,
    splits: splits::SplitColumns,
    classes: classes::ClassColumns,
    tags: tags::LeadingTags,
}

impl RowChecks {
    pub(crate) fn new(scope: Scope) -> Self {
        Self { scope, ..Self::default() }
    }

    /// Takes the next row as its file has it.
    pub(crate) fn begin_row(&mut self, row: &Map<String, Value>) {
        self.splits.add(row);
        self.named_image = if self.scope.sees { images::named_image(row) } else { None };
    }

    /// Takes that row again without its flags, unless it is excluded.
    pub(crate) fn see_cells(&mut self, row: &Map<String, Value>) {
        if self.scope.mends_rows && self.scope.infers_text {
            self.classes.add(row);
        }
    }

    /// Returns the columns that say to which split the rows belong.
    pub(crate) fn split_columns(&self) -> Vec<&str> {
        self.splits.names()
    }

    /// Counts the `flag` that excludes this row, and returns whether the row is left out.
    pub(crate) fn exclude(&mut self, flag: String, place: &str) -> bool {
        if self.scope.mends_rows {
            self.rows += 1;
            self.count(Finding::RowFlag(flag), place);
        } else {
            self.count(Finding::IgnoredRowFlag(flag), place);
        }
        self.scope.mends_rows
    }

    /// Checks the `line` that this row has become, and returns whether it is used. `findings` are those
    /// of its parser.
    pub(crate) fn end_row(&mut self, line: &Line, mut findings: Vec<Finding>, place: &str) -> bool {
        let Some(sample) = line.samples.first() else { return true };
        self.rows += 1;
        let Scope { mends_rows, infers_text, has_text_unit, chooses_columns, .. } = self.scope;
        let checks_tags = mends_rows && infers_text && !has_text_unit && !chooses_columns;
        match sample {
            Sample::Plain(text) if checks_tags => self.tags.add(text),
            Sample::Plain(_) => {}
            _ => self.classes.rule_out(),
        }
        // Both samples of a pair can have the same.
        findings.dedup();
        if self.scope.sees && !findings.iter().any(|it| matches!(it, Finding::UnshownColumn(_))) {
            findings.extend(images::check(sample, self.named_image.take()));
        }
        if line.kind == Kind::One
            && !findings.iter().any(|it| matches!(it, Finding::LabelInTemplate(_)))
        {
            self.leaks.offer(|| exchange_of(sample, place));
        }
        let is_used = findings.iter().all(|it| it.treatment(self.scope) != Treatment::Omission);
        for finding in findings {
            match finding {
                Finding::UnreadPassage { is_quoted: true, .. } => self.quoted_passages += 1,
                fault => self.count(fault, place),
            }
        }
        is_used
    }

    fn count(&mut self, first: Finding, place: &str) {
        let kind = discriminant(&first);
        match self.tallies.iter_mut().find(|it| discriminant(&it.first) == kind) {
            Some(tally) => tally.rows += 1,
            None => self.tallies.push(Tally { first, place: place.to_owned(), rows: 1 }),
        }
    }

    /// Returns the number of rows that could have a fault. In some data sets, only a few have a passage.
    fn rows_for(&self, tally: &Tally) -> u64 {
        match tally.first {
            Finding::UnreadPassage { is_named: true, .. } => tally.rows + self.quoted_passages,
            _ => self.rows,
        }
    }

    /// Returns why the rows cannot be used, if they cannot.
    pub(crate) fn refusal(&self) -> Option<String> {
        let all = self.rows;
        let refused = self.tallies.iter().find(|it| match it.first.treatment(self.scope) {
            Treatment::Warning => false,
            Treatment::RefusalOfMost | Treatment::Omission => 2 * it.rows > self.rows_for(it),
            Treatment::Refusal => true,
            Treatment::Exclusion => it.rows == all,
        });
        let of_splits = self.held_out_fault().filter(|_| self.scope.mends_rows);
        let of_text = || self.classes.fault().or_else(|| self.tags.fault());
        of_splits.or_else(|| refused.map(|it| it.text(all, ""))).or_else(of_text)
    }

    /// Describes the held-out rows among the training rows, unless they are asked for.
    fn held_out_fault(&self) -> Option<String> {
        self.splits.fault().filter(|_| !self.scope.takes_several_splits)
    }

    /// Returns one notice for each kind of fault of rows that have no [`Self::refusal`].
    pub(crate) fn notices(&self) -> Vec<Notice> {
        let all = self.rows;
        let mut warnings = Vec::from_iter(self.held_out_fault().map(Notice::warning));
        for tally in &self.tallies {
            // A column of sources can name a few images among its other files.
            if matches!(tally.first, Finding::UnshownFile(_)) && 2 * tally.rows <= all {
                continue;
            }
            warnings.push(match tally.first.treatment(self.scope) {
                Treatment::Exclusion => Notice::note(tally.text(all, "")),
                Treatment::Omission => Notice::warning(tally.text(all, ", so the row is left out")),
                Treatment::Warning | Treatment::RefusalOfMost | Treatment::Refusal => {
                    let of_rows = || Notice::warning(tally.text(all, ""));
                    tally.first.layout_warning().unwrap_or_else(of_rows)
                }
            });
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
