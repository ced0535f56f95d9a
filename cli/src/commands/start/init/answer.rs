//! The kind of an answer, which its values decide, and the expression that writes it.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::labels::{Classes, Label, LabelSet, SetFilter};
use serde_json::{Value, json};

use super::table::{Column, is_code, is_list, is_truth, nested, text_of};
use super::words;

/// Most words of an average short answer.
const SHORT_WORDS_MAX: usize = 5;
/// Separators of the labels in a cell. The first is the default of the filter `labels`.
const SEPARATORS: [&str; 3] = [",", ";", "|"];
/// Answer to a question whose list of accepted answers is empty, as in SQuAD 2.
const UNANSWERABLE: &str = "unanswerable";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Class,
    /// Any number of these labels.
    Labels(BTreeSet<String>),
    Json,
    Short,
    /// Numbers on a scale that hardly repeat, so that no answer would match them.
    Scale,
    /// The first of a list of accepted answers. With the scorers' `column` for that list, if they can
    /// read it and no sampled list is empty.
    Accepted(Option<String>),
    Long,
    /// A solution that ends in its result, such as `#### 42` in GSM8K.
    Calculation,
    /// With BLEU's tokenizer, if the default does not suit the script.
    Translation(Option<&'static str>),
    Code,
}

#[derive(Debug)]
pub(super) struct Answer<'a> {
    /// One column, or one for each label.
    pub(super) columns: Vec<&'a Column>,
    pub(super) kind: Kind,
    /// Jinja expression for its text.
    pub(super) expression: String,
}

impl<'a> Answer<'a> {
    /// Reads a column. If it `is_label`, its values are classes even if they repeat little.
    pub(super) fn of(column: &'a Column, is_label: bool) -> Self {
        let variable = &column.variable;
        let is_json = |cell: &Value| serde_json::from_str::<Value>(&text_of(cell)).is_ok();
        let (kind, expression) = if !is_label && let Some(found) = accepted_answers(column) {
            found
        } else if !is_label && has_captions(column) {
            (Kind::Long, format!("{} | first | default(\"\")", column.nested_variable()))
        } else if !is_label && has_single_texts(column) {
            // A longer list in a row outside the sample loses nothing.
            (kind_of_text(column), format!("{} | join(\", \")", column.nested_variable()))
        } else if let Some((labels, separator)) = label_set(column, is_label) {
            let argument = separator.map(|it| format!("({})", json!(it))).unwrap_or_default();
            (Kind::Labels(labels), format!("{variable} | {}{argument}", SetFilter::NAME))
        } else if column.is_nested {
            (Kind::Json, format!("{variable} | tojson"))
        } else if column.cells > 0 && column.filled().all(|cell| nested(cell).is_some()) {
            // pandas writes objects in Python's notation.
            let filter = if column.filled().all(is_json) { "" } else { " | fromjson | tojson" };
            (Kind::Json, format!("{variable}{filter}"))
        } else if column.has_classes() || is_label && column.can_be_classes() {
            (Kind::Class, format!("{variable}{}", if column.is_padded { " | trim" } else { "" }))
        } else {
            (kind_of_text(column), variable.clone())
        };
        Self { columns: vec![column], kind, expression }
    }

    /// Reads columns of 0 and 1, whose names are the labels.
    pub(super) fn of_binary(columns: Vec<&'a Column>) -> Self {
        let item = |it: &&Column| format!("{} if {} | int else \"\"", json!(it.name), it.variable);
        let items = Vec::from_iter(columns.iter().map(item)).join(", ");
        let kind = Kind::Labels(columns.iter().map(|it| it.name.clone()).collect());
        Self { columns, kind, expression: format!("[{items}] | {}", SetFilter::NAME) }
    }

    /// Returns its column if it is one class.
    pub(super) fn class(&self) -> Option<&'a Column> {
        (self.kind == Kind::Class).then(|| self.columns[0])
    }

    /// Returns whether its labels are numbers or truth values.
    pub(super) fn has_codes(&self) -> bool {
        match &self.kind {
            Kind::Class => self.columns[0].has_codes(),
            Kind::Labels(labels) => labels.iter().all(|it| is_code(it)),
            _ => false,
        }
    }

    /// Returns whether its labels are codes that do not say what they mean.
    pub(super) fn needs_names(&self) -> bool {
        let is_named = self.class().is_some_and(|it| it.counts.keys().all(|label| is_truth(label)));
        self.has_codes() && !is_named
    }

    pub(super) fn template(&self) -> String {
        format!("{{{{ {} }}}}", self.expression)
    }

    /// Returns whether its score suits the text that the user's `completion_template` writes.
    pub(super) fn is_written_by(&self, template: &str) -> bool {
        let template = template.trim();
        let is_one_tag = template.rfind("{{") == Some(0) && template.ends_with("}}");
        match (&self.kind, SetFilter::of(template)) {
            (Kind::Labels(_), filter) => filter.is_some_and(|it| it.is_whole_answer),
            (_, Some(_)) => false,
            (Kind::Class, None) => true,
            (Kind::Json, None) => is_one_tag && template.ends_with("tojson }}"),
            (_, None) => is_one_tag,
        }
    }

    /// Says what it is, as in "3 classes".
    pub(super) fn title(&self) -> String {
        match &self.kind {
            Kind::Class => format!("{} classes", self.columns[0].counts.len()),
            Kind::Labels(labels) => format!("sets of {} labels", labels.len()),
            Kind::Json => "JSON".into(),
            Kind::Accepted(_) => {
                format!("the first accepted answer, or `{UNANSWERABLE}`")
            }
            Kind::Short => "short answers".into(),
            Kind::Scale => "numbers on a scale".into(),
            Kind::Long => "free text".into(),
            Kind::Calculation => "solutions that end in a number".into(),
            Kind::Translation(_) => "translations".into(),
            Kind::Code => "code".into(),
        }
    }
}

/// Returns the kind and the expression of a column in the layout of SQuAD or Natural Questions.
fn accepted_answers(column: &Column) -> Option<(Kind, String)> {
    if !column.is_called("answer answers") {
        return None;
    }
    let cells: Vec<Value> = column.filled().map(nested).collect::<Option<_>>()?;
    [("/text", ".text"), ("", "")].into_iter().find_map(|(pointer, member)| {
        let lists = cells.iter().map(|cell| cell.pointer(pointer)?.as_array());
        let lists: Vec<&Vec<Value>> = lists.collect::<Option<_>>()?;
        // Scorers skip a row without a reference.
        let is_readable = column.is_nested && lists.iter().all(|it| !it.is_empty());
        let kind = Kind::Accepted(is_readable.then(|| format!("{}{member}", column.name)));
        let list = format!("{}{member}", column.nested_variable());
        let first = format!("{list} | first | default({})", json!(UNANSWERABLE));
        lists.iter().all(|it| it.iter().all(Value::is_string)).then_some((kind, first))
    })
}

/// Returns whether each cell has alternative captions of an image, as in COCO.
fn has_captions(column: &Column) -> bool {
    column.is_called("caption captions")
        && column.filled().all(is_list)
        && column.mostly(|cell| nested(cell).is_some_and(|all| all[0].is_string()))
}

/// Returns whether each cell is a list of one text, as in ChartQA, and these are no classes.
fn has_single_texts(column: &Column) -> bool {
    let is_single =
        |cell: Value| matches!(cell.as_array().map(Vec::as_slice), Some([Value::String(_)]));
    column.cells > 0
        && column.filled().all(|cell| nested(cell).is_some_and(is_single))
        && !column.repeats()
}

/// Returns the labels of a column whose cells have several, and their separator unless it is the
/// default.
fn label_set(column: &Column, is_label: bool) -> Option<(BTreeSet<String>, Option<&'static str>)> {
    let is_label = is_label || column.is_named(words::LABELS);
    let has_lists = column.mostly(is_list);
    if !has_lists && (!is_label || column.is_nested) {
        return None;
    }
    // The counts have the rare cells, and the sample those of a column with too many to count.
    let mut cells = BTreeSet::from_iter(column.filled().map(|cell| text_of(cell).into_owned()));
    cells.extend(column.counts.keys().cloned());
    SEPARATORS.into_iter().find_map(|separator| {
        let mut sets = BTreeSet::new();
        let mut without_repeats = 0;
        for cell in &cells {
            let items = LabelSet::items(&json!(cell), Some(separator)).ok()?.unwrap_or_default();
            let labels = BTreeSet::from_iter(items.iter().filter_map(Label::of_cell));
            without_repeats += usize::from(labels.len() == items.len());
            sets.insert(labels);
        }
        let mut sets_with: BTreeMap<String, usize> = BTreeMap::new();
        for label in sets.iter().flatten() {
            *sets_with.entry(label.to_string()).or_default() += 1;
        }
        // The parts of a class such as `Arts, Culture` do not recur in other classes.
        let recurring = sets_with.values().filter(|count| **count > 1).count();
        let can_be_label = |text: &String| {
            Classes::can_have(text)
                && words::count(text) <= SHORT_WORDS_MAX
                && (is_label || !is_code(text))
        };
        let is_set = (has_lists && is_label || 2 * recurring >= sets_with.len())
            // A list with a tag for each token repeats them.
            && 2 * without_repeats > cells.len()
            && (2..=Classes::COUNT_MAX).contains(&sets_with.len())
            && sets_with.keys().all(can_be_label);
        let named = (separator != SEPARATORS[0]).then_some(separator);
        is_set.then(|| (sets_with.into_keys().collect(), named))
    })
}

fn kind_of_text(column: &Column) -> Kind {
    let is_translation = column.is_named("translation")
        || column.is_language()
        || column.is_named("target tgt") && column.has_sentences();
    let has_result = |cell: &Value| {
        let is_number = |text: &str| text.trim().replace(',', "").parse::<f64>().is_ok();
        text_of(cell).rsplit_once("####").is_some_and(|(_, result)| is_number(result))
    };
    if column.mostly(has_result) {
        Kind::Calculation
    } else if column.has_scale() && !column.repeats() {
        Kind::Scale
    } else if has_code(column) {
        Kind::Code
    } else if is_translation {
        Kind::Translation(bleu_tokenizer(column))
    } else if column.mean_words() <= SHORT_WORDS_MAX {
        Kind::Short
    } else {
        Kind::Long
    }
}

/// Returns whether a column has SQL or programs.
fn has_code(column: &Column) -> bool {
    let is_program = |cell: &Value| {
        let text = text_of(cell).to_lowercase();
        text.starts_with("select ") && text.split_whitespace().any(|word| word == "from")
            || ["def ", "```", "#include", "#!/"].iter().any(|start| text.starts_with(*start))
            || text.contains('(') && text.ends_with([';', '}'])
    };
    column.is_named("sql code") && column.has_phrases() || column.mostly(is_program)
}

fn bleu_tokenizer(column: &Column) -> Option<&'static str> {
    let text: String = column.filled().map(text_of).collect();
    let count = |holds: fn(char) -> bool| text.chars().filter(|it| holds(*it)).count();
    let unspaced = count(words::is_unspaced);
    if 4 * unspaced <= count(char::is_alphabetic) {
        None
    } else if 10 * count(words::is_han) >= 9 * unspaced {
        Some("zh")
    } else {
        Some("char")
    }
}
