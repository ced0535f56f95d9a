//! Recipe values in little space: in the columns of a table, or as the label of a trial.
//!
//! [`shorten`] decides for `top`, tables and legends alike. It gives up keys before values, and a value
//! keeps the part that tells it from the others.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_scheduler::compare::value_texts::{count_different, in_one_notation, value_text};
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::trial_label::{SEED, trial_labels};
use serde_json::Value;

use super::text::width_of;
use super::{Wording, sanitize_line};

/// Customary short forms of keys. Any other long key gets its initials.
const SHORT_KEYS: [(&str, &str); 16] = [
    ("dataset_name", "data"),
    ("gradient_accumulation_steps", "accum"),
    ("learning_rate", "lr"),
    ("lora_alpha", "alpha"),
    ("lora_dropout", "dropout"),
    ("lr_scheduler_type", "schedule"),
    ("max_length", "length"),
    ("max_samples", "samples"),
    ("max_steps", "steps"),
    ("model_name_or_path", "model"),
    ("num_train_epochs", "epochs"),
    ("per_device_train_batch_size", "batch"),
    ("system_prompt", "system"),
    ("target_modules", "modules"),
    ("warmup_ratio", "warmup"),
    ("warmup_steps", "warmup"),
];
/// Length up to which a key stays whole.
const KEY_CHARS_MAX: usize = 8;

/// A recipe key with its value in each row.
#[derive(Clone, Debug)]
pub(super) struct KeyColumn {
    pub(super) key: String,
    /// Heading or prefix that stands for the key; empty if the values stand alone.
    pub(super) name: String,
    /// A row that lacks the key has an empty text.
    pub(super) values: Vec<String>,
}

/// Change that saves space.
type Step = fn(Vec<KeyColumn>) -> Vec<KeyColumn>;

/// Way in which keys and values stand together.
#[derive(Clone, Copy, Debug)]
pub(super) enum Layout {
    /// Each key is the heading of a column. The gaps between the columns are not counted.
    Columns,
    /// Each row is a text such as `lr=1e-4 r=8`.
    Pairs,
}

impl Layout {
    fn width(self, columns: &[KeyColumn]) -> usize {
        match self {
            Self::Columns => {
                columns.iter().map(|it| widest(&it.values).max(width_of(&it.name))).sum()
            }
            Self::Pairs => widest(&pairs(columns)),
        }
    }

    /// Returns the steps that save space without cutting a value, the least harmful first.
    fn steps(self) -> &'static [Step] {
        match self {
            Self::Columns => &[shorten_keys, compact_values],
            Self::Pairs => &[shorten_keys, compact_values, drop_shared_values, drop_keys],
        }
    }

    /// Returns the length below which no value is cut.
    fn value_chars_min(self) -> usize {
        match self {
            Self::Columns => 12,
            Self::Pairs => 5,
        }
    }
}

/// Shortens columns until they fit `width`, or until rows that differ would look the same.
pub(super) fn shorten(columns: &mut Vec<KeyColumn>, layout: Layout, width: usize) {
    for step in layout.steps() {
        if layout.width(columns) <= width {
            return;
        }
        *columns = step(std::mem::take(columns));
    }
    let whole = Vec::from_iter(columns.iter().map(|column| column.values.clone()));
    let longest = whole.iter().map(|values| widest(values)).max().unwrap_or(0);
    for limit in (layout.value_chars_min()..=longest.min(width)).rev() {
        if layout.width(columns) <= width {
            return;
        }
        for (column, values) in columns.iter_mut().zip(&whole) {
            // A part of a number would read as another number.
            if !values.iter().all(|it| it.is_empty() || it.parse::<f64>().is_ok()) {
                column.replace_values(best_cut(values, limit, usual_cut(values, limit)));
            }
        }
    }
}

impl KeyColumn {
    /// Takes shorter values, unless they tell fewer rows apart.
    fn replace_values(&mut self, values: Vec<String>) {
        if count_different(&values) == count_different(&self.values) {
            self.values = values;
        }
    }

    /// Returns whether its values name models or files, which speak for themselves.
    fn has_paths(&self) -> bool {
        Key::named(&self.key).is_some_and(|key| key.has(Fact::Path))
            && self.values.iter().all(|value| !value.starts_with('[') && value != "null")
    }

    /// Returns its values, without the folders that tell no two apart.
    fn without_folders(&self) -> Vec<String> {
        if !self.has_paths() {
            return self.values.clone();
        }
        let pair = |value: &String| (!value.is_empty()).then(|| (self.key.clone(), value.clone()));
        trial_labels(&Vec::from_iter(self.values.iter().map(|it| Vec::from_iter(pair(it)))))
    }
}

pub(super) fn widest(texts: &[String]) -> usize {
    texts.iter().map(|text| width_of(text)).max().unwrap_or(0)
}

/// Returns the short form of a key, such as `lr`.
pub(crate) fn short_key(key: &str) -> String {
    if let Some((_, short)) = SHORT_KEYS.iter().find(|(long, _)| *long == key) {
        return (*short).to_owned();
    }
    if key.len() <= KEY_CHARS_MAX || !key.contains('_') {
        return key.to_owned();
    }
    key.split('_').filter_map(|word| word.chars().next()).collect()
}

/// Keys with the same short form stay whole, and so does a name that the user has chosen.
fn shorten_keys(mut columns: Vec<KeyColumn>) -> Vec<KeyColumn> {
    let short = Vec::from_iter(columns.iter().map(|column| short_key(&column.key)));
    for (column, name) in columns.iter_mut().zip(&short) {
        if column.name == column.key && short.iter().filter(|other| *other == name).count() == 1 {
            column.name.clone_from(name);
        }
    }
    columns
}

/// Writes `0.0001` as `1e-4`, and `org/model` as `model`.
fn compact_values(mut columns: Vec<KeyColumn>) -> Vec<KeyColumn> {
    let compact = |text: String| match serde_json::from_str(&text) {
        Ok(number @ Value::Number(_)) => {
            std::cmp::min_by_key(text, value_text(&number), String::len)
        }
        _ => text,
    };
    for column in &mut columns {
        let values = column.without_folders();
        let short = in_one_notation(values.iter().cloned().map(compact).collect());
        column.replace_values(std::cmp::min_by_key(short, values, |it| widest(it)));
    }
    columns
}

fn drop_shared_values(mut columns: Vec<KeyColumn>) -> Vec<KeyColumn> {
    let differs = |column: &KeyColumn| count_different(&column.values) > 1;
    if columns.iter().any(differs) {
        columns.retain(differs);
    }
    columns
}

/// A key that some rows lack stays, because the place of a value would no longer name it.
fn drop_keys(mut columns: Vec<KeyColumn>) -> Vec<KeyColumn> {
    for column in columns.iter_mut().filter(|it| it.values.iter().all(|value| !value.is_empty())) {
        column.name.clear();
    }
    columns
}

/// Cuts texts to `most` columns, so that different texts stay different. Paths keep their end if that is enough,
/// and other texts their beginning.
pub(crate) fn cut_apart(texts: &[String], most: usize) -> Vec<String> {
    cut_apart_with(texts, most, usual_cut(texts, most))
}

/// Cuts texts like [`cut_apart`], but all keep their end if that is enough.
pub(super) fn ends_apart(texts: &[String], most: usize) -> Vec<String> {
    cut_apart_with(texts, most, Cut::Start)
}

fn cut_apart_with(texts: &[String], most: usize, preferred: Cut) -> Vec<String> {
    let mut short = best_cut(texts, most, preferred);
    for rows in clashes(texts, &short) {
        let alike = Vec::from_iter(rows.iter().map(|row| texts[*row].clone()));
        for (row, text) in rows.into_iter().zip(best_cut(&alike, most, preferred)) {
            short[row] = text;
        }
    }
    numbered_apart(texts, short, most)
}

fn usual_cut(texts: &[String], most: usize) -> Cut {
    let mut long = texts.iter().filter(|text| width_of(text) > most);
    if long.all(|text| text.contains('/')) { Cut::Start } else { Cut::End }
}

/// Gives all long texts the one cut that tells most of them apart.
fn best_cut(texts: &[String], most: usize, preferred: Cut) -> Vec<String> {
    let long = Vec::from_iter(texts.iter().filter(|text| width_of(text) > most));
    let Some(first) = long.first() else { return texts.to_vec() };
    let differs =
        |(at, letter): &(usize, char)| long.iter().any(|it| !it[*at..].starts_with(*letter));
    let shared = first.char_indices().find(differs).map_or(first.len(), |(at, _)| at);
    let cut = |cut: Cut| Vec::from_iter(texts.iter().map(|text| cut.apply(text, most)));
    // Of equally good cuts, `max_by_key` takes the last.
    let cuts = [Cut::Before(shared), Cut::Middle, Cut::End, preferred];
    cuts.into_iter().map(cut).max_by_key(|it| count_different(it)).unwrap_or_default()
}

/// Returns each group of rows that have one `short` text, although their `whole` texts differ.
pub(super) fn clashes(whole: &[String], short: &[String]) -> Vec<Vec<usize>> {
    let mut groups: BTreeMap<&String, Vec<usize>> = BTreeMap::new();
    for (row, text) in short.iter().enumerate() {
        groups.entry(text).or_default().push(row);
    }
    let differs = |rows: &Vec<usize>| rows.iter().any(|row| whole[*row] != whole[rows[0]]);
    groups.into_values().filter(differs).collect()
}

/// Ends the `short` texts that still clash with `~1`, `~2` and so on, if `most` columns have room for that.
pub(super) fn numbered_apart(whole: &[String], mut short: Vec<String>, most: usize) -> Vec<String> {
    let mut numbers = BTreeMap::new();
    for row in clashes(whole, &short).concat() {
        let next = numbers.len() + 1;
        let mark = format!("~{}", numbers.entry(&whole[row]).or_insert(next));
        if mark.len() < most {
            short[row] = Cut::End.apply(&short[row], most - mark.len()) + &mark;
        }
    }
    short
}

/// Part of a text that an ellipsis replaces.
#[derive(Clone, Copy)]
enum Cut {
    Start,
    Middle,
    End,
    /// The bytes before this index, and the end if the rest is still too long.
    Before(usize),
}

impl Cut {
    /// Returns the text in at most `most` columns.
    fn apply(self, text: &str, most: usize) -> String {
        if width_of(text) <= most {
            return text.to_owned();
        }
        let kept = most.saturating_sub(1);
        match self {
            Self::Before(at) if width_of(&text[at..]) > kept => {
                Self::End.apply(&format!("…{}", &text[at..]), most)
            }
            Self::Start | Self::Before(_) => format!("…{}", end_of(text, kept)),
            Self::Middle => {
                format!("{}…{}", start_of(text, kept / 2), end_of(text, kept.div_ceil(2)))
            }
            Self::End => format!("{}…", start_of(text, kept).trim_end()),
        }
    }
}

/// Returns the longest beginning of a text that fits `width` columns.
fn start_of(text: &str, width: usize) -> &str {
    let starts = text.char_indices().map(|(at, letter)| &text[..at + letter.len_utf8()]);
    starts.take_while(|start| width_of(start) <= width).last().unwrap_or_default()
}

/// Returns the longest end of a text that fits `width` columns.
fn end_of(text: &str, width: usize) -> &str {
    let ends = text.char_indices().rev().map(|(at, _)| &text[at..]);
    ends.take_while(|end| width_of(end) <= width).last().unwrap_or_default()
}

/// Returns each row as a text such as `lr=1e-4 r=8`.
fn pairs(columns: &[KeyColumn]) -> Vec<String> {
    let pair = |column: &KeyColumn, row: usize| match (&column.name, &column.values[row]) {
        (_, value) if value.is_empty() => None,
        (name, value) if name.is_empty() => Some(value.clone()),
        (name, value) => Some(format!("{name}={value}")),
    };
    let rows = 0..columns.first().map_or(0, |column| column.values.len());
    rows.map(|row| Vec::from_iter(columns.iter().filter_map(|it| pair(it, row))).join(" "))
        .collect()
}

/// Labels of trials that stand side by side. With enough space they are those of [`trial_labels`].
pub(crate) struct Labels {
    columns: Vec<KeyColumn>,
    rows: usize,
}

impl Labels {
    pub(crate) fn new<'a>(
        rows: impl IntoIterator<Item = &'a BTreeMap<String, String>>,
        wording: &Wording,
    ) -> Self {
        let rows = Vec::from_iter(rows);
        let column = |key: &String| {
            let text = |value: &String| {
                if value.is_empty() { "\"\"".into() } else { sanitize_line(value) }
            };
            let values = rows.iter().map(|row| row.get(key).map(text).unwrap_or_default());
            let key = sanitize_line(key);
            KeyColumn { name: key.clone(), key, values: values.collect() }
        };
        let keys = BTreeSet::from_iter(rows.iter().flat_map(|row| row.keys()));
        let mut columns = Vec::from_iter(keys.into_iter().map(column));
        columns.sort_by_key(|column| (!column.has_paths(), column.key == SEED));
        Self {
            columns: columns.into_iter().map(|it| worded(it, wording)).collect(),
            rows: rows.len(),
        }
    }

    /// Returns the least width at which the labels have all their keys and whole values.
    pub(crate) fn width_with_keys(&self) -> usize {
        Layout::Pairs.width(&compact_values(shorten_keys(self.columns.clone())))
    }

    /// Returns a label of at most `width` columns for each row.
    pub(crate) fn fitted(mut self, width: usize) -> Vec<String> {
        let whole = pairs(&self.columns);
        shorten(&mut self.columns, Layout::Pairs, width);
        // Once the keys are dropped, `x=a b y=c` and `x=a y=b c` both become `a b c`.
        let mut labels = numbered_apart(&whole, cut_apart(&pairs(&self.columns), width), width);
        labels.resize(self.rows, String::new());
        labels
    }
}

/// Gives a column the user's labels. A model, a file or a labelled value needs no key.
fn worded(column: KeyColumn, wording: &Wording) -> KeyColumn {
    let label = |value: &String| wording.label_of_value(&column.key, value);
    let labels = Vec::from_iter(column.values.iter().map(label));
    let name = wording.name(&column.key);
    let stands_alone = column.has_paths() || labels.iter().all(Option::is_some);
    let values = labels.into_iter().zip(in_one_notation(column.without_folders()));
    KeyColumn {
        // A label is no path, even if it has a slash.
        key: if stands_alone { String::new() } else { column.key },
        name: if stands_alone { String::new() } else { name },
        values: values.map(|(label, value)| label.unwrap_or(value)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, prop, prop_assert, prop_assert_eq, proptest};
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Returns rows from texts such as `r=8,seed=1`.
    fn rows(texts: &[&str]) -> Vec<BTreeMap<String, String>> {
        let pair = |text: &str| text.split_once('=').map(|(key, it)| (key.into(), it.into()));
        texts.iter().map(|text| text.split(',').filter_map(pair).collect()).collect()
    }

    fn labels(texts: &[&str], width: usize) -> Vec<String> {
        Labels::new(&rows(texts), &Wording::default()).fitted(width)
    }

    #[test]
    fn keys_give_way_before_values() {
        let trials = ["learning_rate=0.0001,r=8,seed=1", "learning_rate=0.0003,r=16,seed=1"];
        for (width, expected) in [
            (32, "learning_rate=0.0003 r=16 seed=1"),
            (31, "lr=0.0003 r=16 seed=1"),
            (20, "lr=3e-4 r=16 seed=1"),
            (18, "lr=3e-4 r=16"),
            (11, "3e-4 16"),
        ] {
            assert_eq!(labels(&trials, width)[1], expected);
        }
    }

    #[test]
    fn with_enough_space_the_labels_are_those_of_other_views() {
        let trials =
            ["seed=1,warmup_steps=9,model_name_or_path=org/a", "seed=2,model_name_or_path=org/b"];
        let pairs = Vec::from_iter(rows(&trials).into_iter().map(Vec::from_iter));
        assert_eq!(labels(&trials, usize::MAX), trial_labels(&pairs));
        assert_eq!(labels(&["", ""], 9), ["", ""]);
    }

    #[test]
    fn keys_with_one_short_form_and_numbers_that_round_alike_stay_whole() {
        let trial = "learning_rate=1,warmup_ratio=0.1,warmup_steps=9";
        assert_eq!(labels(&[trial], 40), ["lr=1 warmup_ratio=0.1 warmup_steps=9"]);
        assert_eq!(labels(&["beta=0.123451", "beta=0.123452"], 8), ["0.123451", "0.123452"]);
        assert_eq!(labels(&["beta=0.123451", "beta=0.2"], 11), ["beta=0.1235", "beta=0.2"]);
    }

    #[test]
    fn a_cut_text_keeps_the_part_that_differs() {
        let cut = |texts: [&str; 2]| cut_apart(&texts.map(String::from), 9);
        assert_eq!(cut(["cosine_with_restarts", "linear"]), ["cosine_w…", "linear"]);
        assert_eq!(cut(["captain-rank-32", "captain-rank-64"]), ["capt…k-32", "capt…k-64"]);
        assert_eq!(cut(["first/a/rows.csv", "second/test.csv"]), ["…rows.csv", "…test.csv"]);
        assert_eq!(cut(["first/rows.csv", "second/rows.csv"]), ["first/ro…", "second/r…"]);
        let prompts = ["You are a kind helper. Be brief.", "You are a rude helper. Be brief."];
        assert_eq!(cut(prompts), ["…kind he…", "…rude he…"]);
    }

    #[test]
    fn wide_letters_count_as_two_columns() {
        let prompts = ["あなたは親切な助手です", "あなたは無礼な助手です"].map(String::from);
        assert_eq!(cut_apart(&prompts, 8), ["…親切な…", "…無礼な…"]);
    }

    #[test]
    fn texts_that_differ_in_several_places_stay_apart() {
        let texts =
            ["a: the first row of all", "a: the other row of all", "b: the first row of all"];
        assert_eq!(cut_apart(&texts.map(String::from), 7), ["…first…", "…other…", "b: the…"]);
        assert_eq!(labels(&["x=a b,y=c", "x=a,y=b c"], 7), ["a b c~1", "a b c~2"]);
    }

    #[test]
    fn the_numbers_of_a_key_have_one_notation() {
        let rates = ["learning_rate=0.0001", "learning_rate=0.001", "learning_rate=0"];
        assert_eq!(labels(&rates, 7), ["lr=1e-4", "lr=1e-3", "lr=0"]);
        assert_eq!(labels(&["beta=1e-6", "beta=0.01"], 40), ["beta=1e-6", "beta=1e-2"]);
        assert_eq!(labels(&["beta=0.0001", "beta=0.1234"], 6), ["0.0001", "0.1234"]);
    }

    #[test]
    fn the_users_labels_are_never_abbreviated() {
        let chosen = [("max_samples", "training_rows"), ("a", "A/1"), ("use_dora:true", "DoRA")];
        let wording = Wording::of(&chosen, None);
        let trials =
            rows(&["model_name_or_path=org/a,max_samples=8,use_dora=true,learning_rate=1"]);
        assert_eq!(Labels::new(&trials, &wording).fitted(30), ["A/1 lr=1 training_rows=8 DoRA"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 100,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn trials_of_two_keys_differ_in_sixteen_columns(
            trials in prop::collection::btree_set((1..999u32, 1..256u32), 1..12),
            width in 16..40usize,
        ) {
            let text = |(rate, r): &(u32, u32)| format!("learning_rate={},r={r}", f64::from(*rate) / 1e6);
            let texts = Vec::from_iter(trials.iter().map(text));
            let labels = labels(&Vec::from_iter(texts.iter().map(String::as_str)), width);
            prop_assert_eq!(count_different(&labels), trials.len());
            prop_assert!(widest(&labels) <= width && !labels.concat().contains('…'));
        }

        #[test]
        fn no_text_is_longer_than_asked(
            texts in prop::collection::vec("[ab漢 ]{0,20}", 0..5),
            most in 1..24usize,
        ) {
            prop_assert!(widest(&cut_apart(&texts, most)) <= most);
        }

        #[test]
        fn different_texts_stay_different(
            texts in prop::collection::vec("[a漢]?x{8}[ab]x{8}[a漢]x{8}[ab]?", 0..12),
            most in 4..24usize,
        ) {
            prop_assert_eq!(count_different(&cut_apart(&texts, most)), count_different(&texts));
        }
    }
}
