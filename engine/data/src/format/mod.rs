//! Interpretation of a row's columns: every layout becomes a [`Sample`].
//!
//! ```text
//!   row ─▶ inherited ─▶ labels, templates ─▶ names ─▶ filled ─▶ calls ─▶ its format's parser ─▶ shape ─▶ Sample
//! ```

mod absent;
mod asked;
mod calls;
mod cells;
mod chats;
pub mod checks;
mod columns;
mod cut;
mod detect;
mod exchanges;
mod filled;
mod generated;
mod images;
mod inherited;
mod labels;
mod names;
mod openai_pairs;
mod preferences;
mod prefix;
mod prompts;
mod purpose;
mod sample;
pub(crate) mod sampled;
mod shape;
mod system_column;
mod taught;
mod templates;
mod texts;
mod tokenized;

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use fleetune_spec::Notice;
use fleetune_spec::labels::Classes;
use fleetune_spec::recipe::{DataFormat, DataSettings, RowLayout};
use serde_json::{Map, Value};

pub(super) use self::absent::AbsentColumns;
pub(crate) use self::calls::lists_no_call;
pub use self::calls::{looks_like_calls, part_in_layout_of_calls};
pub(super) use self::chats::turn;
use self::checks::{Finding, flags, pairs, passages};
use self::columns::Columns;
pub(super) use self::cut::{Cut, is_cut};
pub use self::detect::{format_with_preferences, question_and_answer};
use self::filled::Filled;
use self::generated::Ending;
use self::images::RowImages;
pub use self::names::fold_column_names;
pub(super) use self::prefix::PrefixLengths;
pub(super) use self::prompts::{answered, has_given_tokens};
pub(super) use self::purpose::Purpose;
pub(super) use self::sample::Sample;
use self::sample::has_empty_answer;
use self::shape::{Origin, Shaper, Styles};
pub(super) use self::taught::Taught;
use self::templates::Templates;
use super::stored::RowRules;
use crate::BasicError;
use crate::chat::call_text::CallText;
use crate::chat::media;
use crate::chat::question::Question;
use crate::chat::tokenizer::Tokenizer;
use crate::class_codes::{Recoding, layout_of};
use crate::column_names::{LAST_ANSWER, Trait, is_spelling_of};
pub use crate::literal::{parse_literal, split_literal};
use crate::record::Record;
use crate::rows::image_columns::ImageColumns;
use crate::values::is_blank;

/// Content of one line of a file.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Line<S = Sample> {
    /// One sample, or two for a pair.
    pub(super) samples: Vec<S>,
    pub(super) kind: Kind,
}

/// Meaning of the samples of a line.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    /// One training example.
    One,
    /// An example whose answer was cut off, and so has no end.
    Unended,
    /// A chosen and a rejected completion, each with its prompt.
    Pair,
    /// A pair with whether each completion was cut off, and so has no end.
    UnendedPair([bool; 2]),
    /// A pair of equal completions. It has no samples, and is left out.
    Tie,
    /// A completion with its prompt, and whether it is desirable.
    Labelled(bool),
    /// A prompt with what rewards get of its row, and the column with the reply that scorers expect.
    Prompt(Record, Option<String>),
}

impl Kind {
    /// Returns whether a line is one training example.
    pub(super) fn is_single(&self) -> bool {
        matches!(self, Self::One | Self::Unended)
    }
}

/// Parser of the rows of files, one file after the other.
#[derive(Clone, Debug)]
pub(super) struct Parser {
    /// Settings of the recipe, with all that it inherits.
    given: Arc<DataSettings>,
    /// Settings of the present file. Its first row decides which inherited keys apply.
    settings: DataSettings,
    templates: Templates,
    image_columns: Arc<ImageColumns>,
    shaper: Shaper,
    /// Upper bound of the token ids in tokenised rows.
    vocab_size: usize,
    pub(super) rules: RowRules,
    pub(super) call_text: CallText,
    /// Format of the rows. It is [`DataFormat::Auto`] until a row has shown it.
    pub(super) format: DataFormat,
    /// Limit of the texts in the prompt of the present row.
    pub(super) cut: Option<Cut>,
    /// Names of the columns that prompts have kept.
    pub(super) kept_columns: BTreeSet<String>,
    /// Warnings about the prompts of the rows so far.
    pub(super) warnings: BTreeSet<Notice>,
    /// Faults of the last row that was read.
    pub(super) findings: Vec<Finding>,
    /// Translation of the present file's classes.
    pub(super) recoding: Recoding,
    /// Answers of the rows so far that are learned.
    pub(super) classes: Classes,
    /// Whether any answer so far was a list.
    pub(super) has_list_answers: bool,
    /// Number of rows so far whose prompt is an empty text.
    empty_prompts: u64,
    /// Whether a row of this file has had images and no prompt.
    has_unasked_images: bool,
    empty_image_cells: images::EmptyImageCells,
}

/// A row whose columns have the standard names.
struct Standard {
    row: Map<String, Value>,
    /// Format that templates or labels gave it.
    placed: Option<DataFormat>,
    /// Format that its names showed in their exact spelling, if the file has none yet.
    exact: Option<DataFormat>,
    /// `true` if the recipe's names or templates apply.
    by_layout: bool,
}

/// A row in the uses that its [`Purpose`] has. At least one of them is there, unless it
/// `is_unasked`.
pub(super) struct Uses {
    /// The row as training learns it; `Some(None)` if its answer is empty, which would teach the
    /// model to stop at once.
    pub(super) example: Option<Option<Line>>,
    pub(super) prompt: Option<Line>,
    /// Cell of the column `answer`.
    pub(super) answer: Option<Value>,
    /// See [`Standard::by_layout`].
    pub(super) by_layout: bool,
    /// `true` if the row has no use, because it needs a prompt and that is empty.
    pub(super) is_unasked: bool,
}

impl Uses {
    /// Returns the prompt, or else the example.
    pub(super) fn into_line(self) -> Option<Line> {
        self.prompt.or(self.example.flatten())
    }

    fn unasked(by_layout: bool) -> Self {
        Self { example: None, prompt: None, answer: None, by_layout, is_unasked: true }
    }
}

impl Parser {
    /// Compiles the templates of the settings, and checks their variables of the chat template.
    pub(super) fn new(
        settings: &DataSettings,
        has_template: bool,
        vocab_size: usize,
        rules: RowRules,
    ) -> crate::Result<Self> {
        let mut prompting = settings.prompting();
        chats::check_arguments(&prompting.chat_template_kwargs).map_err(BasicError::Input)?;
        if rules.settings().adds_template_arguments {
            // `Self::read_messages` adds them to each row.
            prompting.chat_template_kwargs.clear();
        }
        let (specials, styles) = Default::default();
        Ok(Self {
            given: Arc::new(settings.clone()),
            settings: settings.clone(),
            templates: Templates::of(settings)?,
            image_columns: Arc::new(ImageColumns::of(&layout_of(settings))),
            shaper: Shaper { prompting, has_template, specials, styles, tools: None },
            vocab_size,
            rules,
            call_text: CallText::ReadWithAnswers,
            format: settings.format,
            cut: None,
            kept_columns: BTreeSet::new(),
            warnings: BTreeSet::new(),
            findings: Vec::new(),
            recoding: Recoding::default(),
            classes: Classes::default(),
            has_list_answers: false,
            empty_prompts: 0,
            has_unasked_images: false,
            empty_image_cells: images::EmptyImageCells::default(),
        })
    }

    /// Returns a parser that takes prompts with the special tokens of a tokenizer as rendered.
    pub(super) fn with_specials_of(mut self, tokenizer: Option<&Tokenizer>) -> Self {
        self.shaper.specials = tokenizer.map(|it| Arc::clone(it.specials())).unwrap_or_default();
        self
    }

    /// Returns a parser for a run with the tools of these `schemas`, if it has any. Each question is then
    /// a conversation, which gets the schemas unless its row has `tools`.
    pub(super) fn with_tools(mut self, schemas: Option<&[Value]>) -> crate::Result<Self> {
        if schemas.is_some() && !self.shaper.has_template {
            return Err(BasicError::input(
                "tools need a chat template, and the model has none; choose a model for chats, or \
                 train it with a template such as `chat_template: chatml`",
            ));
        }
        self.shaper.tools = schemas.map(Arc::from);
        Ok(self)
    }

    /// Returns whether the run has tools.
    pub(super) fn has_tools(&self) -> bool {
        self.shaper.tools.is_some()
    }

    /// Returns whether the parser has a `prompt_template` or a `completion_template`.
    pub(super) fn has_templates(&self) -> bool {
        self.templates.are_any()
    }

    /// Forgets the format and the layout of the previous file.
    pub(super) fn begin_file(&mut self) {
        self.settings = DataSettings::clone(&self.given);
        self.format = self.settings.format;
        self.has_unasked_images = false;
        self.empty_image_cells = images::EmptyImageCells::default();
    }

    /// Returns how the rows so far have asked.
    pub(super) fn styles(&self) -> Styles {
        self.shaper.styles
    }

    /// Returns a warning if some of the `rows` that were read ask nothing.
    pub(super) fn empty_prompts_warning(&self, rows: u64) -> Option<Notice> {
        let empty = self.empty_prompts;
        (empty > 0).then(|| {
            Notice::warning(format!(
                "{empty} of {rows} rows have an empty prompt, so their answers are learned \
                 without a question; fill it, or name its column in `prompt_template`"
            ))
        })
    }

    /// Reads a row, and passes the names of the columns that nothing reads to `unread`.
    pub(super) fn read(
        &mut self,
        mut written: Map<String, Value>,
        purpose: Purpose,
        unread: &mut dyn FnMut(&str),
    ) -> Result<Uses, String> {
        self.findings.clear();
        if let Some(form) = sampled::Form::of(&written) {
            return self.sampled_pair(written, form, purpose);
        }
        let original = (purpose == Purpose::Generation).then(|| written.clone());
        self.recoding.apply(&mut written);
        let filled = self.fill(&mut written, purpose)?;
        let mut missing = None;
        if self.rules.settings().reads_images && !filled.images.has_any && filled.prompt.is_none() {
            missing = images::missing_image(&written, &self.image_columns, self.has_unasked_images);
        }
        let is_unfolded = self.finds_prompt(&filled)
            && openai_pairs::input_of(&written, &self.settings.text_field).is_some();
        let names = if is_unfolded { openai_pairs::NAMES } else { "" };
        // The formats would ask for a column of prompts, which such a file need not have.
        self.read_filled(written, original, filled, purpose, unread)
            .map_err(|why| missing.unwrap_or(why + names))
    }

    /// Reads a row after [`Self::fill`]. `original` is the row before that, if a generation needs it.
    fn read_filled(
        &mut self,
        mut written: Map<String, Value>,
        original: Option<Map<String, Value>>,
        filled: Filled,
        purpose: Purpose,
        unread: &mut dyn FnMut(&str),
    ) -> Result<Uses, String> {
        let has_images = filled.images.has_any;
        if !has_images && filled.prompt.as_ref().is_some_and(|it| it.text.trim().is_empty()) {
            return Ok(Uses::unasked(true));
        }
        // Only a prompt needs the row as it is written.
        let row = if purpose == Purpose::Learning { take(&mut written) } else { written.clone() };
        // Rewards and the output of a generation get all other columns.
        let passes_columns = matches!(purpose, Purpose::Rewards | Purpose::Generation);
        let mut standard = self.standard(row, &filled, purpose, &mut |name| {
            if !passes_columns {
                unread(name);
            }
        })?;
        let (as_example, as_prompt) = match purpose {
            Purpose::Learning => (Some(self.format_of_examples(&standard)?), None),
            _ if passes_columns => (None, Some(self.format_of_prompts(&standard)?)),
            _ => self.formats_of_row(&mut standard, purpose, has_images),
        };
        let Standard { mut row, by_layout, .. } = standard;
        let answer = row.get("answer").cloned();
        let mut uses = Uses { example: None, prompt: None, answer, by_layout, is_unasked: false };
        if let Some(format) = as_example {
            self.format = format;
            let own = if as_prompt.is_some() { row.clone() } else { take(&mut row) };
            let taught = taught::answer_of(&own, &filled);
            let line = self.line(own, &filled, unread)?;
            if let (Some(Line { kind: Kind::One, .. }), Some(answer)) = (&line, taught) {
                self.count_answer(&answer);
            }
            uses.example = Some(line);
        }
        let Some(format) = as_prompt else { return Ok(uses) };
        self.format = format;
        let is_example = uses.example.is_some();
        let is_question = !is_example && purpose.ask(&mut row, &self.given);
        // A `context` or a `system` looks like a part of the prompt, so it is reported even if it is
        // passed on.
        let has_question = format == DataFormat::Alpaca && !row.contains_key("instruction");
        let mut report = |name: &str| {
            let is_context = has_question && is_spelling_of(name, "context");
            let is_for_prompt = is_context || Trait::System.applies_to(name);
            if !is_example && name != "answer" && (is_for_prompt || !passes_columns) {
                unread(name);
            }
        };
        let prompt = if format == DataFormat::Auto && asked::has_empty_question(&written) {
            Ok(None)
        } else if format == DataFormat::Auto {
            Err(asked::unknown_columns(&written))
        } else {
            // Only rewards need a free name for the last answer.
            if matches!(purpose, Purpose::Evaluation | Purpose::Request)
                && LAST_ANSWER.iter().all(|it| written.contains_key(*it))
            {
                written.shift_remove(LAST_ANSWER[1]);
            }
            self.prompt_line(written, row, &filled, is_question, &mut report)
        };
        uses.prompt = match prompt {
            // An example needs no question: its prompt can be empty.
            Err(_) | Ok(None) if is_example && purpose != Purpose::RewardedEvaluation => None,
            Ok(None) => return Ok(Uses::unasked(by_layout)),
            prompt => prompt?,
        };
        if let Some(Line { kind: Kind::Prompt(record, ..), .. }) = &mut uses.prompt
            && let Some(original) = original
        {
            record.add_original(original);
        }
        Ok(uses)
    }

    /// Names the labels of a row, and renders its templates.
    fn fill(&mut self, row: &mut Map<String, Value>, purpose: Purpose) -> Result<Filled, String> {
        // The layout of an earlier stage would take the input's answer for the generated one.
        let mut generated = None;
        if purpose.takes_bare_text(&self.settings) && self.rules.settings().reads_foreign_layouts {
            generated = Ending::of(row);
        }
        if let Some(layout) = self.settings.inherited.take().filter(|_| generated.is_none()) {
            self.settings =
                inherited::fitted(row, &self.settings, &layout, &self.templates, purpose);
            self.warnings.extend(self.template_warning(row, purpose));
        }
        let mut filled = match Filled::of(row, &self.settings, &self.templates.with_cut(self.cut)) {
            Err(_) if self.can_ignore_answer(purpose) => self.fill_prompt(row)?,
            filled => filled?,
        };
        let has_other_answer = filled.label.is_some()
            || match &filled.answer {
                Some(answer) => !answer.columns.contains("completion"),
                None => filled.prompt.is_some() && self.names_answer(),
            };
        filled.generated = generated.filter(|_| !has_other_answer);
        if self.rules.settings().reads_images {
            filled.images = RowImages::of(row, &self.image_columns)?;
            let of_cells = self.empty_image_cells.see(row, &filled.images, &self.image_columns);
            self.warnings.extend(of_cells);
            if !filled.images.has_any {
                let unshown = self.image_columns.passed_over(row).cloned();
                self.findings.extend(unshown.map(Finding::UnshownColumn));
            }
        }
        self.findings.extend(filled.label_in_prompt().cloned().map(Finding::LabelInTemplate));
        self.warnings.extend(filled.notation_warning(row));
        Ok(filled)
    }

    /// Returns whether a row is only asked, and the keys that read its answer are merely inherited.
    fn can_ignore_answer(&self, purpose: Purpose) -> bool {
        matches!(purpose, Purpose::Generation | Purpose::Request)
            && self.given.completion_template.is_none()
            && self.given.id2label.is_none()
    }

    /// Renders only the prompt of a row whose answer cannot be read.
    fn fill_prompt(&mut self, row: &mut Map<String, Value>) -> Result<Filled, String> {
        let settings =
            DataSettings { completion_template: None, id2label: None, ..self.settings.clone() };
        let filled = Filled::of(row, &settings, &self.templates.with_cut(self.cut))?;
        self.warnings.insert(Notice::note(
            "some rows have a label that the model's `id2label` or `completion_template` cannot \
             read; they are answered too, and rewards get the label as it is written",
        ));
        Ok(filled)
    }

    /// Returns whether `dataset_columns` names the column of a single answer.
    fn names_answer(&self) -> bool {
        RowLayout::ANSWERS.iter().any(|it| self.settings.names.columns.contains_key(*it))
    }

    /// Returns whether a prompt is also looked for within the nested columns of other programs.
    fn finds_prompt(&self, filled: &Filled) -> bool {
        self.rules.settings().reads_foreign_layouts && filled.prompt.is_none()
    }

    fn standard(
        &mut self,
        mut row: Map<String, Value>,
        filled: &Filled,
        purpose: Purpose,
        unread: &mut dyn FnMut(&str),
    ) -> Result<Standard, String> {
        let settings = &self.settings;
        if let Some(name) = &filled.images.column {
            row.shift_remove(name);
        }
        names::rename_columns(&mut row, settings, self.rules)?;
        if self.finds_prompt(filled) {
            if let Some((name, list)) = exchanges::of_row(&row, &settings.text_field) {
                row.shift_remove(&name);
                row.insert("messages".into(), list);
            }
            openai_pairs::unfold(&mut row, &settings.text_field)?;
            if self.rules.settings().reads_spellings_of_calls
                && filled.answer.is_none()
                && let Some(layout) = calls::Layout::of(&row, &settings.text_field)
            {
                let needs_answer = matches!(purpose, Purpose::Learning | Purpose::Evaluation);
                layout.unfold(&mut row, needs_answer)?;
            }
        }
        if filled.images.has_any {
            names::fold_known(&mut row, &settings.text_field)?;
            let is_unasked =
                filled.prompt.is_none() && !images::has_prompt(&row, &settings.text_field);
            if is_unasked {
                self.has_unasked_images = true;
                self.warnings.insert(images::add_question(&mut row));
            }
            let has_answer = filled.answer.is_some() || filled.label.is_some();
            let has_verdict = settings.format == DataFormat::Kto;
            if (is_unasked || filled.prompt.is_some())
                && !has_answer
                && !has_verdict
                && filled.generated.is_none()
            {
                images::name_answer(&mut row);
            }
        }
        let exact = match self.format {
            DataFormat::Auto => detect::format_of(&row, &settings.text_field),
            _ => None,
        };
        if self.rules.settings().folds_names {
            names::fold_known(&mut row, &settings.text_field)?;
        }
        let placed = filled.place(&mut row, settings, &mut |name| {
            if !filled.reads(name, settings) {
                unread(settings.names.columns.get(name).map_or(name, String::as_str));
            }
        })?;
        let is_renamed = settings.text_field != "text" || !settings.names.columns.is_empty();
        Ok(Standard { row, placed, exact, by_layout: placed.is_some() || is_renamed })
    }

    /// Parses a row with standard names in the format of the file.
    fn line(
        &mut self,
        mut row: Map<String, Value>,
        filled: &Filled,
        unread: &mut dyn FnMut(&str),
    ) -> Result<Option<Line>, String> {
        let is_checked = self.rules.settings().checks_cells;
        cells::parse_lists(&mut row, self.format);
        if is_checked {
            cells::parse_messages(&mut row, self.format, &self.settings)?;
        }
        if self.rules.settings().mends_rows {
            cells::parse_prompt_of_text(&mut row, self.format, &self.settings)?;
        }
        self.has_list_answers |= cells::write_json_answer(&mut row, self.format);
        self.read_messages(&mut row)?;
        self.name_question(&mut row);
        self.cut_prompt(&mut row, filled);
        if filled.prompt.is_some() {
            preferences::remove_questions(&mut row);
        }
        self.rules.apply(&mut row, self.format, self.shaper.has_template);
        let given = Arc::clone(&self.given);
        let templated = filled.prompt.as_ref().map(|it| it.columns.iter().collect());
        let columns = Columns::renamed(&row, &given.names).with_templated(templated);
        let Line { samples, mut kind } = match self.format {
            DataFormat::Preference => preferences::pair(&columns, self.vocab_size)?,
            DataFormat::Kto => preferences::labelled_completion(&columns, self.vocab_size)?,
            format => Line { samples: vec![self.sample(format, &columns)?], kind: Kind::One },
        };
        if kind == Kind::Tie {
            return Ok(Some(Line { samples, kind }));
        }
        let shaped = samples.into_iter().map(|sample| self.shaped(sample, filled, false, &columns));
        let samples = shaped.collect::<Result<Vec<_>, _>>()?;
        if is_checked {
            if kind == Kind::One && has_empty_answer(&samples[0], &self.settings) {
                return Ok(None);
            }
            refuse_media(&row, &columns, filled)?;
        }
        if let Some(finding) = pairs::check(&row, &columns, &samples) {
            self.findings.push(finding);
        } else {
            self.empty_prompts += u64::from(!filled.images.has_any && has_empty_prompt(&columns));
        }
        if self.rules.settings().mends_rows {
            self.findings.extend(passages::check(&columns, filled, &self.settings, true));
        }
        self.findings.extend(flags::check_parts(&row));
        let of_turns = samples.iter().find_map(|it| flags::check_turns(it, &kind, &self.settings));
        self.findings.extend(of_turns);
        let ending = if kind == Kind::One { filled.generated } else { None };
        for name in columns.unread().filter(|name| !filled.reads(name, &self.settings)) {
            if ending.is_none() || !generated::is_covered(name, &row[name], &samples[0]) {
                unread(name);
            }
        }
        match ending {
            None | Some(Ending::Whole) => {}
            Some(Ending::CutInText) => kind = Kind::Unended,
            // A chat template would close the reasoning.
            Some(Ending::CutBeforeText) => return Ok(None),
        }
        Ok(Some(Line { samples, kind }))
    }

    /// Makes a column such as `input` or `query` the question of a pair that has no other prompt.
    fn name_question(&self, row: &mut Map<String, Value>) {
        if self.format == DataFormat::Preference
            && self.rules.settings().mends_rows
            && let Some(name) = pairs::question_of_pair(row).cloned()
            && let Some(question) = row.shift_remove(&name)
        {
            row.insert("instruction".into(), question);
        }
    }

    /// Applies [`Self::cut`] to a row with standard names. A template's text is made of cut cells.
    fn cut_prompt(&self, row: &mut Map<String, Value>, filled: &Filled) {
        let Some(cut) = self.cut else { return };
        match self.format {
            _ if filled.prompt.is_some() => cut.prompt(row, &[]),
            DataFormat::Text => cut.prompt(row, &[self.settings.text_field.as_str()]),
            _ => cut.prompt(row, &["prompt", "instruction", "question", "input"]),
        }
    }

    /// Gives messages the standard names, and their calls the standard form. Returns whether that has changed the tools.
    fn read_messages(&self, row: &mut Map<String, Value>) -> Result<bool, String> {
        let is_inherited = self.given.names.message_keys != self.settings.names.message_keys;
        if self.rules.settings().reads_foreign_layouts && self.given.names.message_keys.is_empty() {
            exchanges::split(row);
        }
        names::rename_in_messages(row, &self.settings, self.rules, is_inherited)?;
        if self.rules.settings().adds_template_arguments {
            names::add_template_arguments(row, &self.settings)?;
        }
        if !self.rules.settings().reads_spellings_of_calls || self.format == DataFormat::Text {
            return Ok(false);
        }
        calls::standardise(
            row,
            self.call_text,
            self.given.format == DataFormat::Kto || self.format == DataFormat::Kto,
        )
    }

    /// Returns a sample as the model is asked it. A text that `is_question` is a user's message.
    fn shaped(
        &mut self,
        mut sample: Sample,
        filled: &Filled,
        is_question: bool,
        columns: &Columns<'_>,
    ) -> Result<Sample, String> {
        let is_read = |name: &str| columns.was_read(name) && columns.peek(name).is_some();
        let is_instruction = is_read("instruction") || is_read("question");
        let is_text = is_instruction || matches!(sample, Sample::Prompt(Question::Text(_)));
        let origin = match self.format {
            _ if filled.prompt.is_some() || (is_question && is_text) => Origin::Question,
            DataFormat::Text => Origin::Written,
            _ if is_instruction => Origin::Instruction,
            DataFormat::Preference if !is_read("prompt") => Origin::Shared,
            _ => Origin::Written,
        };
        let has_images = filled.images.has_any;
        if has_images && origin == Origin::Shared && matches!(sample, Sample::Text { .. }) {
            return Err("a pair of texts with images needs the column `prompt`".into());
        }
        filled.images.place(&mut sample, columns)?;
        let sample = if has_images {
            self.shaper.with_images(sample, columns)
        } else {
            self.shaper.shaped(sample, origin, columns)?
        };
        let default = self.shaper.prompting.system();
        self.findings.extend(system_column::check(columns, filled, &self.settings, default));
        Ok(match sample {
            Sample::Text { prompt, completion } if filled.answer.is_some() => {
                Sample::Literal { prompt, completion, is_written: true }
            }
            sample => sample,
        })
    }

    /// Returns the format of a file of examples. That which exact names show goes first.
    fn format_of_examples(&self, standard: &Standard) -> Result<DataFormat, String> {
        let Standard { row, placed, exact, .. } = standard;
        let text_field = &self.settings.text_field;
        match (self.format, *placed) {
            (DataFormat::Preference | DataFormat::Kto, _) => Ok(self.format),
            (_, Some(format)) if detect::fits(format, row, "") => Ok(format),
            (_, Some(_)) => {
                Err("no column `output`, `completion` or `answer` has the answer; set \
                `completion_template: \"{{ NAME }}\"`, or `id2label` for a column `label`"
                    .into())
            }
            (DataFormat::Auto, None) => {
                match exact.or_else(|| detect::format_of(row, text_field)) {
                    None => Err(detect::unknown(row, text_field)),
                    Some(DataFormat::Preference) => {
                        Err("columns `chosen` and `rejected` are preference \
                    pairs, which `task: sft` cannot use; set `task: dpo`, give rows with one completion, or \
                    set `dataset_format` to use the other columns"
                            .into())
                    }
                    Some(format) => Ok(format),
                }
            }
            (format, None) => Ok(format),
        }
    }

    fn sample(&self, format: DataFormat, columns: &Columns<'_>) -> Result<Sample, String> {
        match format {
            DataFormat::Alpaca => texts::alpaca(columns, self.shaper.has_template),
            DataFormat::Messages => {
                let messages = chats::messages(columns, "messages")?;
                let messages = chats::with_system(columns, messages)?;
                let conversation = chats::conversation(messages, columns)?;
                Ok(Sample::Chat { conversation, completion_from: None })
            }
            DataFormat::Sharegpt => {
                let conversation =
                    chats::conversation(chats::dialogue(columns, "conversations")?, columns)?;
                Ok(Sample::Chat { conversation, completion_from: None })
            }
            DataFormat::PromptCompletion => texts::prompt_completion(columns),
            DataFormat::Text => texts::plain(columns, &self.settings.text_field),
            DataFormat::Auto | DataFormat::Preference | DataFormat::Kto => {
                Err("rows of this format are no single samples".into())
            }
            DataFormat::Tokenized => {
                let row = tokenized::tokenized(columns, &self.settings, self.vocab_size)?;
                Ok(Sample::Tokens(row))
            }
        }
    }
}

/// Returns whether the prompt was read from text columns, and all of them are empty.
fn has_empty_prompt(columns: &Columns<'_>) -> bool {
    let names = ["prompt", "instruction", "question", "input"].into_iter();
    let mut read = names.filter(|name| columns.was_read(name)).peekable();
    read.peek().is_some() && read.all(|name| columns.peek(name).is_none_or(is_blank))
}

/// Refuses media in the columns that the format did not read, and beside the content of messages.
fn refuse_media(
    row: &Map<String, Value>,
    columns: &Columns<'_>,
    filled: &Filled,
) -> Result<(), String> {
    for (name, kind) in columns.unread().filter_map(|name| Some((name, media::named(name)?))) {
        if kind != media::IMAGE {
            return Err(format!(
                "column `{name}` has {kind}; {}, so leave out the row, or the column if the text \
                 does not need it",
                media::ONLY_TEXT
            ));
        }
        // In a row with images, such a column says where they came from.
        if !filled.images.has_any {
            return Err(format!(
                "column `{name}` has {kind} that is not read; if it holds files, set \
                 `dataset_columns: {{image: {name}}}`, or else leave the column out"
            ));
        }
    }
    let mut lists =
        Trait::Messages.columns().filter_map(|name| Some((name, row.get(name)?.as_array()?)));
    lists.try_for_each(|(name, messages)| media::check_messages(name, messages))
}
