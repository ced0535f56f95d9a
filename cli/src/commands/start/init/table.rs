//! Survey of a table: what the name and the values of each column show. `known` decides by it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

use fleetune_data::format::checks::splits::SplitColumns;
use fleetune_data::parse_literal;
use fleetune_shared::labels::{Classes, Label, is_fraction};
use regex::Regex;
use serde_json::{Map, Value, json};

use super::words;

/// Limits of the memory for values. No column of classes comes near them.
const VALUES_MAX: usize = 2_000;
const VALUE_BYTES_MAX: usize = 400;
pub(super) const COLUMNS_MAX: usize = 200;
/// Limits of the sample of whole rows. The first goes before the others.
const SAMPLED_MIN: usize = 16;
const SAMPLED_MAX: usize = 2_000;
const SAMPLE_BYTES_MAX: usize = 4 << 20;
/// 2^64 divided by the golden ratio. Its multiples spread a sample over sorted and periodic rows.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
/// Fewest rows of an average class, and most words of its name, if only the values suggest classes.
const CLASS_ROWS_MIN: u64 = 5;
const CLASS_WORDS_MAX: usize = 4;
/// Most classes of a table that has less than two rows for each.
const RARE_CLASSES_MAX: usize = 20;
/// Fewest words of an average sentence, and most of a date with a time.
pub(super) const SENTENCE_WORDS_MIN: usize = 4;
const TIME_WORDS_MAX: usize = 6;

pub(super) type Row = Map<String, Value>;

/// Summary of the rows so far.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) first: Rc<Row>,
    pub(super) rows: u64,
    pub(super) columns: Vec<Column>,
    /// Columns whose images the model sees. They are not among `columns`.
    pub(super) image_columns: Vec<String>,
    /// Whether there are columns beyond [`COLUMNS_MAX`].
    pub(super) has_more_columns: bool,
    /// Rank and bytes of each sampled row. Half of all rows have rank 0, a quarter rank 1, and so on.
    sampled: Vec<(u32, usize)>,
    rank_min: u32,
    splits: SplitColumns,
}

/// Summary of the cells of a column that are not empty. Each language of a nested `translation` is a
/// column too, with a name such as `translation.en`.
#[derive(Debug, Default)]
pub(super) struct Column {
    pub(super) name: String,
    /// Jinja expression for its cell.
    pub(super) variable: String,
    /// Number of cells with each label, in its first spelling; empty if `is_open`.
    pub(super) counts: BTreeMap<String, u64>,
    /// These spellings.
    spellings: BTreeMap<Label, String>,
    /// Whether a label has two spellings, or a cell is NaN. Training would learn these as written.
    pub(super) is_irregular: bool,
    /// Whether the values are too many or too long to be classes.
    is_open: bool,
    /// Whether a cell is a list or an object.
    pub(super) is_nested: bool,
    /// Whether a cell is anything but text, even null.
    pub(super) is_typed: bool,
    /// Whether a cell begins or ends with white space, which `counts` leaves out.
    pub(super) is_padded: bool,
    /// Whether training takes its cells for the names of splits.
    names_splits: bool,
    pub(super) cells: u64,
    /// Number of rows that have it, even as an empty cell.
    pub(super) rows: u64,
    /// Number of cells with several words, or with letters of a script that may have no spaces. A list
    /// of sentences counts as its text.
    phrases: u64,
    /// First row that fills it.
    pub(super) example: Option<Rc<Row>>,
    /// Its cells in the sampled rows, which are the same for all columns.
    pub(super) sample: Vec<Value>,
}

impl Table {
    pub(super) fn add(&mut self, row: Row) {
        self.splits.add(&row);
        let row = Rc::new(row);
        let rank = self.rows.wrapping_mul(SPREAD).leading_zeros();
        let is_sampled = rank >= self.rank_min;
        let position = self.sampled.len();
        for (name, cell) in row.iter() {
            let languages = languages(name, cell);
            let parts = languages.iter().flatten().map(|(key, text)| (Some(key.as_str()), text));
            for (key, part) in parts.chain(languages.is_none().then_some((None, cell))) {
                let Some(column) = self.column_for(name, key, cell.is_string()) else { continue };
                column.add(part);
                if column.cells > 0 && column.example.is_none() {
                    column.example = Some(Rc::clone(&row));
                }
                if is_sampled {
                    column.sample.resize(position, Value::Null);
                    column.sample.push(part.clone());
                }
            }
        }
        if is_sampled {
            self.sampled.push((rank, row.values().map(|cell| text_of(cell).len()).sum()));
            self.columns.iter_mut().for_each(|it| it.sample.resize(position + 1, Value::Null));
            self.thin_sample();
        }
        if self.rows == 0 {
            self.first = row;
        }
        self.rows += 1;
    }

    /// Finds or adds a column, or its member `key`. A cell that `is_text` is parsed for that.
    fn column_for(&mut self, name: &str, key: Option<&str>, is_text: bool) -> Option<&mut Column> {
        let whole = key.map_or(Cow::from(name), |key| format!("{name}.{key}").into());
        let known = self.columns.iter().position(|column| column.name == whole);
        let index = known.unwrap_or(self.columns.len());
        self.has_more_columns |= index == COLUMNS_MAX;
        if known.is_none() && index < COLUMNS_MAX {
            let variable = match key {
                None => variable(name),
                Some(key) => format!("{}[{}]", parsed(&variable(name), is_text), json!(key)),
            };
            let sample = vec![Value::Null; self.sampled.len()];
            self.columns.push(Column { name: whole.into(), variable, sample, ..Column::default() });
        }
        self.columns.get_mut(index)
    }

    fn thin_sample(&mut self) {
        let bytes: usize = self.sampled.iter().map(|(_, bytes)| bytes).sum();
        let most = if bytes > SAMPLE_BYTES_MAX { SAMPLED_MIN } else { SAMPLED_MAX };
        if self.sampled.len() <= most {
            return;
        }
        self.rank_min += 1;
        let rank_min = self.rank_min;
        for column in &mut self.columns {
            let mut rows = self.sampled.iter();
            column.sample.retain(|_| rows.next().is_some_and(|(rank, _)| *rank >= rank_min));
        }
        self.sampled.retain(|(rank, _)| *rank >= rank_min);
    }

    /// Iterates over the sampled rows, and the first row that fills each column.
    pub(super) fn kept_rows(&self) -> impl Iterator<Item = Row> {
        let sampled = (0..self.sampled.len()).map(move |at| {
            Row::from_iter(self.columns.iter().map(|it| (it.name.clone(), it.sample[at].clone())))
        });
        sampled.chain(self.columns.iter().filter_map(|it| it.example.as_deref().cloned()))
    }

    /// Marks the columns of splits, after the last row.
    pub(super) fn mark_split(&mut self) {
        let names = self.splits.names();
        for column in self.columns.iter_mut().filter(|it| !it.is_called(words::LABELS)) {
            column.names_splits = names.contains(&column.name.as_str());
        }
    }

    pub(super) fn has_images(&self) -> bool {
        !self.image_columns.is_empty()
    }

    /// Finds a column by its name, in any spelling.
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        let exact = self.columns.iter().find(|it| it.name == name);
        exact.or_else(|| self.columns.iter().find(|it| it.key() == words::key(name)))
    }

    pub(super) fn those(&self, holds: impl Fn(&Column) -> bool) -> Vec<&Column> {
        self.columns.iter().filter(|column| holds(column)).collect()
    }
}

impl Column {
    fn add(&mut self, cell: &Value) {
        let is_nested = cell.is_array() || cell.is_object();
        self.rows += 1;
        self.is_nested |= is_nested;
        self.is_typed |= !cell.is_string();
        self.phrases += u64::from(is_list_of_phrases(cell));
        if is_nested && self.is_open {
            self.cells += 1;
            return;
        }
        let text = text_of(cell);
        if text.is_empty() {
            return;
        }
        if !self.is_open && Label::of(&text).is_missing() {
            self.is_irregular = true;
            return;
        }
        self.cells += 1;
        self.is_padded |= cell.as_str().is_some_and(|whole| whole != text);
        self.phrases += u64::from(!is_nested && is_phrase(&text));
        if text.len() > VALUE_BYTES_MAX || self.counts.len() > VALUES_MAX {
            self.is_open = true;
            self.counts.clear();
            self.spellings.clear();
        } else if !self.is_open {
            let first = self.spellings.entry(Label::of(&text)).or_insert_with(|| text.to_string());
            self.is_irregular |= first.as_str() != &*text;
            *self.counts.entry(first.clone()).or_default() += 1;
        }
    }

    /// Returns its name in the usual spelling.
    pub(super) fn key(&self) -> String {
        words::key(&self.name)
    }

    /// Returns whether its whole name is in one of the lists of [`words`].
    pub(super) fn is_called(&self, list: &str) -> bool {
        words::position(list, &self.key()).is_some()
    }

    /// Returns whether a word of its name is in such a list.
    pub(super) fn is_named(&self, list: &str) -> bool {
        words::first_in(list, &self.name).is_some()
    }

    pub(super) fn is_among(&self, columns: &[&Self]) -> bool {
        columns.iter().any(|it| it.name == self.name)
    }

    /// Iterates over the sampled cells that are filled.
    pub(super) fn filled(&self) -> impl Iterator<Item = &Value> {
        self.sample.iter().filter(|cell| is_filled(cell))
    }

    /// Returns whether something holds for nine of ten filled cells.
    pub(super) fn mostly(&self, holds: impl Fn(&Value) -> bool) -> bool {
        is_nearly_all(self.filled().filter(|cell| holds(cell)).count(), self.filled().count())
    }

    /// Returns the number of words in an average cell, rounded up.
    pub(super) fn mean_words(&self) -> usize {
        let all: usize = self.filled().map(|cell| words::count(&text_of(cell))).sum();
        all.div_ceil(self.filled().count().max(1))
    }

    /// Returns whether its values can be classes. Fractions are scores, and values that hardly
    /// repeat are free text, unless they are few and short.
    pub(super) fn can_be_classes(&self) -> bool {
        let count = self.counts.len();
        let are_few = Classes::are_few(count, self.cells as usize)
            || (2..=RARE_CLASSES_MAX).contains(&count) && self.has_short_values();
        are_few
            && !self.is_nested
            && self.counts.keys().all(|it| Classes::can_have(it) && !is_fraction(it))
    }

    /// Returns whether it has classes, by its name and values or by its values alone.
    pub(super) fn has_classes(&self) -> bool {
        let repeats = self.repeats();
        self.can_be_classes()
            && match self.is_named(words::LABELS) {
                true => repeats || !self.has_phrases(),
                false => repeats && self.has_short_values(),
            }
    }

    /// Returns whether the column is named like a label and has numbers on a scale, such as a `sentiment` of 2.7.
    pub(super) fn has_scale(&self) -> bool {
        self.is_called(words::LABELS)
            && !self.is_called(words::ANSWERS)
            && self.mostly(|cell| text_of(cell).parse::<f64>().is_ok())
            && self.filled().any(|cell| is_fraction(&text_of(cell)))
    }

    /// Returns whether its average value has as many rows as a class.
    pub(super) fn repeats(&self) -> bool {
        !self.is_open && self.cells >= CLASS_ROWS_MIN * self.counts.len() as u64
    }

    fn has_short_values(&self) -> bool {
        self.counts.keys().all(|it| it.split(' ').count() <= CLASS_WORDS_MAX)
    }

    /// Returns whether its values are numbers or truth values.
    pub(super) fn has_codes(&self) -> bool {
        !self.counts.is_empty() && self.counts.keys().all(|it| is_code(it))
    }

    /// Returns whether every row has 0 or 1 in it.
    pub(super) fn is_binary(&self, table: &Table) -> bool {
        let is_bit = |label: &Label| matches!(label.as_str(), "0" | "1");
        self.cells == table.rows && !self.is_open && self.spellings.keys().all(is_bit)
    }

    pub(super) fn has_phrases(&self) -> bool {
        2 * self.phrases > self.cells
    }

    pub(super) fn has_sentences(&self) -> bool {
        self.has_phrases() && self.mean_words() >= SENTENCE_WORDS_MIN
    }

    /// Returns whether it has facts about a row that are not its content, such as ids or times.
    pub(super) fn is_metadata(&self) -> bool {
        static TIME: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new("[0-9]:[0-9]{2}:[0-9]{2}").expect("the expression is valid")
        });
        let is_time = |text: &str| words::count(text) <= TIME_WORDS_MAX && TIME.is_match(text);
        let is_content = self.is_named(words::CONTENTS);
        if self.is_called(words::CONTENTS) {
            false
        } else if self.name.trim().is_empty() || self.mostly(|cell| is_time(&text_of(cell))) {
            true
        } else if self.is_named(words::METADATA) {
            !is_content || !self.has_sentences()
        } else {
            self.is_named(words::ORIGINS)
                && !is_content
                && (self.has_classes() || !self.has_sentences())
        }
    }

    /// Returns whether it assigns rows to splits. Only a flag makes it a prompt or an answer.
    pub(super) fn is_split(&self) -> bool {
        self.names_splits || self.is_called("split fold") && !self.has_sentences()
    }

    /// Returns whether it has one side of a translation.
    pub(super) fn is_language(&self) -> bool {
        (self.is_called(words::LANGUAGES) || self.key().starts_with("translation."))
            && !self.has_codes()
    }

    /// Returns the expression for its cell as a list or an object, which a table stores as text.
    pub(super) fn nested_variable(&self) -> String {
        parsed(&self.variable, !self.is_nested)
    }

    /// Returns its line in the template of a prompt with `count` columns.
    pub(super) fn template(&self, table: &Table, count: usize) -> String {
        let default = if self.rows < table.rows { " | default(\"\")" } else { "" };
        let filter = match self.is_nested {
            true if self.has_sentences() && self.filled().all(is_list_of_texts) => " | join(\" \")",
            true => " | tojson",
            false => "",
        };
        let cell = format!("{{{{ {}{default}{filter} }}}}", self.variable);
        if count == 1 { cell } else { format!("{}: {cell}", self.name.replace('{', "(")) }
    }

    /// Returns the number of rows of each class, in ascending order.
    pub(super) fn sizes(&self) -> Vec<u64> {
        let mut sizes = Vec::from_iter(self.counts.values().copied());
        sizes.sort_unstable();
        sizes
    }
}

/// Returns a cell as trimmed text; null is empty.
pub(super) fn text_of(cell: &Value) -> Cow<'_, str> {
    match cell {
        Value::Null => "".into(),
        Value::String(text) => text.trim().into(),
        other => other.to_string().into(),
    }
}

fn is_phrase(text: &str) -> bool {
    (text.contains(char::is_whitespace) || !text.is_ascii()) && text.contains(char::is_alphabetic)
}

fn is_list_of_texts(cell: &Value) -> bool {
    cell.as_array().is_some_and(|items| items.iter().all(Value::is_string))
}

/// Returns whether a cell is a list of sentences, and not one of tokens or tags.
fn is_list_of_phrases(cell: &Value) -> bool {
    let is_sentence = |item: &&str| words::count(item) >= SENTENCE_WORDS_MIN && is_phrase(item);
    is_list_of_texts(cell) && {
        let items = texts(cell);
        2 * items.iter().copied().filter(is_sentence).count() > items.len()
    }
}

/// Returns the list or the object that a cell is, or has as text.
pub(super) fn nested(cell: &Value) -> Option<Value> {
    match cell {
        Value::Array(_) | Value::Object(_) => Some(cell.clone()),
        Value::String(text) if text.trim_start().starts_with(['[', '{']) => {
            parse_literal(text).ok()
        }
        _ => None,
    }
}

pub(super) fn is_list(cell: &Value) -> bool {
    nested(cell).is_some_and(|it| it.is_array())
}

pub(super) fn is_filled(cell: &Value) -> bool {
    match cell {
        // Only ASCII spells a missing value, and Unicode normalisation of documents is slow.
        Value::String(text) => !text.trim().is_ascii() || !Label::of(text).is_missing(),
        other => !other.is_null(),
    }
}

pub(super) fn is_truth(label: &str) -> bool {
    label.to_lowercase().parse::<bool>().is_ok()
}

/// Returns whether a label is a number or a truth value.
pub(super) fn is_code(label: &str) -> bool {
    label.parse::<f64>().is_ok() || is_truth(label)
}

pub(super) fn is_nearly_all(some: usize, all: usize) -> bool {
    some > 0 && 10 * some >= 9 * all
}

/// Returns the texts of a cell in the layout of WMT and OPUS.
fn languages(name: &str, cell: &Value) -> Option<Row> {
    if !name.eq_ignore_ascii_case("translation") {
        return None;
    }
    match nested(cell)? {
        Value::Object(texts) if texts.len() > 1 && texts.values().all(Value::is_string) => {
            Some(texts)
        }
        _ => None,
    }
}

/// Returns the Jinja expression for a column.
fn variable(name: &str) -> String {
    const RESERVED: &str = "true false none not and or in is if else self loop";
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && words::position(RESERVED, name).is_none();
    if is_plain { name.to_owned() } else { format!("row[{}]", json!(name)) }
}

fn parsed(variable: &str, is_text: bool) -> String {
    if is_text { format!("({variable} | fromjson)") } else { variable.to_owned() }
}

/// Lists the names of columns for a message.
pub(super) fn names(columns: &[&Column]) -> String {
    format!("`{}`", Vec::from_iter(columns.iter().map(|it| it.name.as_str())).join("`, `"))
}

/// Returns whether a column has the texts of nearly all filled cells of another.
pub(super) fn contains(whole: &Column, part: &Column) -> bool {
    let pairs = whole.sample.iter().zip(&part.sample).filter(|(_, part)| is_filled(part));
    let found = pairs.filter(|(whole, part)| {
        let (whole, part) = (texts(whole).concat(), texts(part));
        !part.is_empty() && part.iter().all(|it| whole.contains(it.trim()))
    });
    is_nearly_all(found.count(), part.filled().count())
}

fn texts(cell: &Value) -> Vec<&str> {
    match cell {
        Value::String(text) => vec![text.as_str()],
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::Object(members) => members.values().flat_map(texts).collect(),
        _ => Vec::new(),
    }
}
