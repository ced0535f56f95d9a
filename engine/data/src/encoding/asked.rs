//! Rows of an evaluation, read by the parser of training.

use fleetune_spec::Notice;
use fleetune_spec::recipe::{DataSettings, Prompting, RowLayout};
use serde_json::{Map, Value};
use std::path::Path;
use std::sync::Arc;

use super::example::{DEFAULTS, Example};
use super::shorten::{self, Shortener};
use crate::chat::call_text::CallText;
use crate::chat::conversation::{Message, Role};
use crate::chat::model_format::ModelFormat;
use crate::chat::question::Question;
use crate::chat::template::{json_answer, sandbox};
use crate::class_codes::{Recoding, names_answer};
use crate::column_names::{Trait, is_spelling_of, written_name};
use crate::format::checks::Finding;
use crate::format::checks::flags::RowFlags;
use crate::format::{
    Kind, Line, Parser, Purpose, Sample, Uses, fold_column_names, lists_no_call, sampled,
};
use crate::rows::image_columns::ImageColumns;
use crate::stored::RowRules;
use crate::values::is_blank;

/// Name that ARC, OpenBookQA and CommonsenseQA give the column `answer` beside `choices`.
const ANSWER_KEY: &str = "answerKey";

/// A row as a model is asked it, with what is expected.
#[derive(Clone, Debug, PartialEq)]
pub struct AskedRow {
    /// The shaped question. Bare text and token ids have none.
    pub question: Option<Question>,
    /// Expected message of the assistant, with `content`, `reasoning_content` and `tool_calls`.
    pub answer: Option<Value>,
    /// The row as training learns it. A mere prompt has none, even beside an `answer`.
    pub example: Option<Example>,
    /// Text or messages of the question, as rewards get them.
    pub prompt: Value,
    /// Other columns, as rewards get them.
    pub columns: Map<String, Value>,
    /// `true` if the layout of the training reads the row, and `false` for the standard names.
    pub by_layout: bool,
    /// Columns with a value that are in neither the question nor the answer.
    pub unread: Vec<String>,
    /// `true` if its prompt is empty. It then has no question, and an example that is left out.
    is_unasked: bool,
    /// Limit in tokens to which the question was shortened, if it was longer.
    pub shortened_to: Option<usize>,
    /// Warnings about the way in which the row is read.
    pub warnings: Vec<Notice>,
}

/// Reader of rows for one model. The layout of its training applies to rows that have its columns.
#[derive(Clone, Debug)]
pub struct RowReader {
    parser: Parser,
    purpose: Purpose,
    prompting: Prompting,
    has_template: bool,
    /// `true` if text prompts stay plain only by a guess.
    guesses_style: bool,
    shortener: Option<Arc<Shortener>>,
    flags: RowFlags,
}

impl RowReader {
    /// Returns the reader for a format. A prompt with its special tokens counts as rendered, and
    /// one beyond its `shorten_prompts_to` is shortened.
    ///
    /// # Errors
    /// If a template over the columns does not compile.
    pub fn of(format: &ModelFormat) -> crate::Result<Self> {
        let tokenizer = format.tokenizer();
        let reader = Self::new(format.prompting(), tokenizer.chat_template().is_some())?;
        let tokens_max = shorten::tokens_max_of(&format.prompting().layout);
        let shortener = tokens_max.map(|tokens| Shortener::new(tokenizer, tokens)).transpose()?;
        let guesses_style = reader.has_template && format.guesses_plain_prompts();
        let mut parser =
            reader.parser.with_specials_of(Some(tokenizer)).with_tools(format.tools())?;
        parser.call_text = format.call_text();
        Ok(Self { parser, guesses_style, shortener: shortener.map(Arc::new), ..reader })
    }

    /// Returns a reader that knows no special tokens, and shortens no prompt.
    ///
    /// # Errors
    /// As [`Self::of`].
    pub fn new(prompting: &Prompting, has_template: bool) -> crate::Result<Self> {
        let completion_only_loss = prompting.layout.completion_only_loss.unwrap_or(true);
        let settings = DataSettings { completion_only_loss, ..DEFAULTS.inheriting(prompting) };
        let mut parser =
            Parser::new(&settings, has_template, u32::MAX as usize, RowRules::Current)?;
        parser.prefer(prompting.layout.dataset_format.unwrap_or_default());
        Ok(Self {
            parser,
            purpose: Purpose::Evaluation,
            prompting: prompting.clone(),
            has_template,
            guesses_style: false,
            shortener: None,
            flags: RowFlags::of(&prompting.layout, false),
        })
    }

    /// Reads a row of any format of training, a prompt, or a question with or without an answer.
    ///
    /// # Errors
    /// A message with the column that is missing or invalid.
    pub fn read(&self, row: &Map<String, Value>) -> Result<AskedRow, String> {
        self.read_as(row, self.purpose)
    }

    /// Returns a reader that takes the question of a pair only from standard columns, and whose examples lack
    /// the answers that a template rewrites, as in releases up to 0.8.0.
    #[must_use]
    pub fn with_standard_questions(mut self) -> Self {
        self.parser.rules = RowRules::Fourth;
        self
    }

    /// Returns whether each call of a row is asked for, and compared by its values. Up to version 0.8.0, neither held.
    #[must_use]
    pub fn compares_calls(&self) -> bool {
        self.parser.rules.settings().reads_spellings_of_calls
    }

    /// Returns whether the calls before and after an answer are asked for. In a run with tools, the model makes them.
    pub(super) fn asks_for_turns(&self) -> bool {
        self.compares_calls() && !self.parser.has_tools()
    }

    /// Returns whether a row has no reply, and says only that none of its tools fits.
    #[must_use]
    pub fn expects_only_no_call(&self, row: &Map<String, Value>) -> bool {
        self.asks_for_turns() && lists_no_call(row)
    }

    /// Returns a question as the model is asked it.
    pub(super) fn shaped(&self, question: Question) -> Question {
        question.shaped(&self.prompting, self.has_template)
    }

    /// Returns a reader with another treatment of the calls in texts.
    #[must_use]
    pub fn with_call_text(mut self, call_text: CallText) -> Self {
        self.parser.call_text = call_text;
        self
    }

    /// Returns a reader that asks prompts without an answer as training with rewards does.
    #[must_use]
    pub fn for_rewards(self) -> Self {
        Self { purpose: Purpose::RewardedEvaluation, ..self }
    }

    /// Returns the question that the columns of a request make. Unlike [`Self::read`], it takes
    /// `text` without an answer for a question if the layout does.
    ///
    /// # Errors
    /// A message with the column that is missing or invalid.
    pub fn question(&self, row: &Map<String, Value>) -> Result<Question, String> {
        let is_asked = self.parser.template_warning(row, Purpose::Request).is_none();
        let question = if is_asked { self.read_request(row)?.question } else { None };
        question.ok_or_else(|| format!("the columns make no question{}", self.layout_hint(row)))
    }

    /// Returns the columns that [`Self::question`] leaves out.
    ///
    /// # Errors
    /// A message with the column that is missing or invalid.
    pub fn unasked_columns(&self, row: &Map<String, Value>) -> Result<Vec<String>, String> {
        Ok(self.read_request(row)?.unread)
    }

    /// Returns a warning if a row is read without the `prompt_template` of training.
    #[must_use]
    pub fn warning(&self, row: &Map<String, Value>) -> Option<String> {
        self.parser.template_warning(row, self.purpose).map(|it| it.to_string())
    }

    /// Says which column of the training's prompt a row lacks, if it lacks one.
    fn layout_hint(&self, row: &Map<String, Value>) -> String {
        let hint =
            |name| format!("; the prompt that the model was trained on needs the column `{name}`");
        self.parser.missing_column(row).map(hint).unwrap_or_default()
    }

    fn read_request(&self, row: &Map<String, Value>) -> Result<AskedRow, String> {
        let has_rewards = self.purpose == Purpose::RewardedEvaluation;
        let asked = self.read_as(row, if has_rewards { self.purpose } else { Purpose::Request })?;
        if asked.is_unasked { Err("the columns give an empty prompt".into()) } else { Ok(asked) }
    }

    fn read_as(&self, row: &Map<String, Value>, purpose: Purpose) -> Result<AskedRow, String> {
        let (mut parser, shortener, own) =
            (self.parser.clone(), self.shortener.clone(), row.clone());
        let read = move || {
            let mut unread = Vec::new();
            let mut report = |name: &str| unread.push(name.to_owned());
            let uses = shorten::read(shortener.as_deref(), &mut parser, own, purpose, &mut report);
            (parser, uses, unread)
        };
        let shortener = self.shortener.as_deref();
        let (mut parser, uses, unread) =
            if shorten::renders(shortener, &self.parser) { sandbox::host(read)? } else { read() };
        let shortened_to = parser.cut.and(shortener).map(|it| it.tokens_max);
        if self.guesses_style && parser.styles().has_plain() {
            parser.warnings.insert(Notice::warning(
                "text prompts are asked in the style `plain`, as in version 0.4.0, since the result \
                 does not record how it learned them; if 0.5.0 trained it, pass `--prompt-style chat`",
            ));
        }
        parser.warnings.extend(parser.findings.iter().filter_map(Finding::layout_warning));
        let warnings = Vec::from_iter(parser.warnings);
        let Uses { prompt: asked, example, answer: given, by_layout, is_unasked } =
            uses.map_err(|why| why + &self.layout_hint(row))?;
        let has_all_turns = self.parser.rules.settings().mends_rows;
        let example = example
            .map(|line| Example::of(line, row, &self.prompting.layout).with_turns(has_all_turns));
        let example = if is_unasked { Some(Example::unasked()) } else { example };
        let (prompt, columns) = match &asked {
            Some(Line { kind: Kind::Prompt(record, ..), .. }) => {
                record.parse().map_err(|error| error.to_string())?
            }
            _ => (Value::Null, row.clone()),
        };
        let question = asked.and_then(|mut line| match line.samples.remove(0) {
            Sample::Prompt(question) => Some(question),
            _ => None,
        });
        let sample = example.as_ref().and_then(Example::sample);
        let has_tools = self.parser.has_tools();
        let answer =
            question.as_ref().zip(sample).and_then(|(asked, it)| answer_to(asked, it, has_tools));
        let given = match (&question, given) {
            (Some(_), Some(Value::String(text))) => Some(text),
            (Some(_), Some(Value::Number(number))) => Some(number.to_string()),
            _ => None,
        };
        let answer = answer.or_else(|| Some(Message::new(Role::Assistant, given?).value.into()));
        let answer = sampled::expected_of(row).or(answer);
        let question = question.map(|it| self.shaped(it));
        Ok(AskedRow {
            question,
            answer,
            example,
            prompt,
            columns,
            by_layout,
            unread,
            shortened_to,
            warnings,
            is_unasked,
        })
    }

    /// Returns what the user should know about [`RowReader::question`], beside the columns that it omits.
    pub fn request_notices(&self, row: &Map<String, Value>) -> Result<Vec<Notice>, String> {
        let AskedRow { shortened_to, mut warnings, .. } = self.read_request(row)?;
        let note =
            |tokens: usize| Notice::note(format!("the prompt is shortened to {tokens} tokens"));
        warnings.extend(shortened_to.map(note));
        Ok(warnings)
    }

    /// Makes a reader translate the classes of the file at `path` by the names that it stores. Returns
    /// notices for the user.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn use_class_names(&mut self, path: &Path) -> crate::Result<Vec<Notice>> {
        self.parser.recoding = Recoding::of_file(path, &self.prompting.layout)?;
        Ok(self.parser.recoding.notices(path))
    }

    /// Returns the layout of the training for which a reader reads.
    #[must_use]
    pub fn layout(&self) -> &RowLayout {
        &self.prompting.layout
    }

    /// Reads a row of an evaluation. An empty cell counts as a missing column, so one table can hold
    /// tasks of several kinds.
    pub fn read_task(&self, written: &Map<String, Value>) -> Result<TaskRow, String> {
        let layout = &self.prompting.layout;
        let mut cells = written.clone();
        fold_column_names(&mut cells)?;
        cells.retain(|_, cell| !is_blank(cell));
        let asked = self.read(written);
        if asked.as_ref().ok().is_none_or(|row| has_untaught_list(row, written, layout))
            && let Some(graded) = with_accepted_answers(self, written)
        {
            return Ok(graded);
        }
        let is_unlabelled =
            |row: &AskedRow| row.example.as_ref().is_some_and(|it| it.left_out().is_some());
        let is_bare = match &asked {
            Ok(row) if self.purpose == Purpose::RewardedEvaluation && row.question.is_some() => {
                false
            }
            Ok(row) if row.by_layout && is_unlabelled(row) => false,
            _ if cells.len() == 1 => true,
            Ok(row) => !row.by_layout,
            Err(_) => {
                layout.dataset_columns.is_empty()
                    && layout.prompt_template.is_none()
                    && !names_answer(layout)
            }
        };
        let has_images =
            || ImageColumns::of(layout).images(written).is_ok_and(|all| !all.is_empty());
        if is_bare
            && !has_images()
            && let Some(text) = cells.shift_remove("text")
        {
            cells.retain(|name, cell| !self.flags.has(name, cell));
            return Ok(TaskRow::Text(text, cells.keys().cloned().collect()));
        }
        let mut asked = Box::new(asked?);
        if asked.is_unasked {
            return Ok(TaskRow::Unasked);
        }
        let is_flag = |name: &str| {
            written_name(written, name).is_some_and(|name| self.flags.has(name, &written[name]))
        };
        asked.unread.retain(|name| !is_flag(name));
        let is_text = |name| cells.get(name).is_some_and(|cell| !cell.is_array());
        // Images ask without a text.
        let is_asked = ["question", "prompt"].into_iter().any(|name| {
            is_text(name)
                || (written_name(written, name).is_some()
                    && !cells.contains_key(name)
                    && has_images())
        });
        let is_learned = asked.example.as_ref().is_some_and(|it| it.left_out().is_none());
        if cells.contains_key("choices")
            && !cells.contains_key("answer")
            && let Some(key) = written_name(&cells, ANSWER_KEY).map(|name| cells[name].clone())
        {
            cells.insert("answer".into(), key);
            asked.unread.retain(|name| !is_spelling_of(name, ANSWER_KEY));
        }
        cells.retain(|name, _| Trait::Grade.applies_to(name));
        if cells.is_empty() || (is_learned && !is_asked) {
            return Ok(TaskRow::Asked(asked, None));
        }
        asked.unread.retain(|name| !Trait::Grade.applies_to(&name.to_lowercase()));
        if let Some(answer) = cells.get_mut("answer")
            && answer.is_object()
        {
            *answer = json_answer(answer.take());
        }
        let is_as_trained = asked.by_layout && is_learned;
        if is_as_trained && layout.prompt_template.as_ref().is_some_and(|it| it.contains("choices"))
        {
            cells.shift_remove("choices");
        }
        Ok(TaskRow::Asked(asked, Some(Grades { cells, is_as_trained })))
    }
}

/// Returns the `question` of a `row` as a few-shot example shows it. In a run with tools, the calls and
/// results before the row's last answer follow the question.
#[must_use]
pub fn with_tool_turns(question: &Question, row: &Example) -> Question {
    let mut shown = question.clone();
    if let (Question::Chat(asked), Some(Sample::Chat { conversation, .. })) =
        (&mut shown, row.sample())
        && asked.has_tool_loop
        && let Some([turns @ .., _]) = conversation.messages.get(asked.messages.len()..)
    {
        asked.messages.extend_from_slice(turns);
    }
    shown
}

/// Part of a row that an evaluation measures.
pub enum TaskRow {
    /// The loss of this cell. The row's other columns with a value are not read.
    Text(Value, Vec<String>),
    /// Its example or its question. Without grades, the row's own answer is expected.
    Asked(Box<AskedRow>, Option<Grades>),
    /// Nothing, because its prompt is empty.
    Unasked,
}

/// Cells that grade the answer to a question.
pub struct Grades {
    /// Those of `choices`, `pattern` and `answer` that have a value. Choices that the prompt shows
    /// are left out.
    pub cells: Map<String, Value>,
    /// `true` if the row keeps its loss, and the answer that the layout of training gave it.
    pub is_as_trained: bool,
}

/// Returns whether a row expects the list in its `answer` as JSON, although training had no such answer.
fn has_untaught_list(asked: &AskedRow, written: &Map<String, Value>, layout: &RowLayout) -> bool {
    let Some(cell) = written_name(written, "answer").map(|name| &written[name]) else {
        return false;
    };
    let Some([first, ..]) = cell.as_array().map(Vec::as_slice) else { return false };
    layout.list_answers != Some(true)
        && layout.completion_template.as_deref().is_none_or(str::is_empty)
        && !first.is_array()
        && !first.is_object()
        && asked
            .answer
            .as_ref()
            .is_some_and(|message| message["content"] == json_answer(cell.clone()))
}

/// Reads a row whose `answer` is a list or a truth value, if the layout of training takes that column
/// for a text. Such a row has no loss.
fn with_accepted_answers(reader: &RowReader, written: &Map<String, Value>) -> Option<TaskRow> {
    let name = written_name(written, "answer")?;
    let answer = &written[name];
    let is_graded = answer.is_array() || answer.is_boolean();
    let has_names = reader.prompting.layout.id2label.as_ref().is_some_and(|it| !it.is_empty());
    if !is_graded || has_names || reader.purpose != Purpose::Evaluation {
        return None;
    }
    let mut row = written.clone();
    row[name] = answer.to_string().into();
    let mut asked = reader.read(&row).ok()?;
    if let Some(cell) = asked.columns.get_mut(name) {
        cell.clone_from(answer);
    }
    let cells = Map::from_iter([("answer".to_owned(), answer.clone())]);
    Some(TaskRow::Asked(Box::new(asked), Some(Grades { cells, is_as_trained: false })))
}

/// Returns the message of a sample that follows its question.
/// A model that `has_tools` answers after its calls and their results.
fn answer_to(question: &Question, sample: &Sample, has_tools: bool) -> Option<Value> {
    let message = match (question, sample) {
        (Question::Chat(asked), Sample::Chat { conversation, .. }) if !has_tools => {
            conversation.messages.get(asked.messages.len())?.clone()
        }
        (_, Sample::Chat { conversation, .. }) => conversation.messages.last()?.clone(),
        (_, Sample::Text { completion, .. } | Sample::Literal { completion, .. }) => {
            Message::new(Role::Assistant, completion)
        }
        _ => return None,
    };
    (message.role == Role::Assistant && message.learned).then(|| message.value.into())
}
