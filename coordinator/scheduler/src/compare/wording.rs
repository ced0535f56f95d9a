//! The user's labels and digits for a table or a figure that goes into a paper.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::safe_text::{sanitize_line, shortened};

use super::study::with_marks;
use super::value_texts::in_one_notation;

/// Most names that the warning about a label lists.
const LISTED_MAX: usize = 20;

/// Texts that replace names, and the number of decimals of scores. The default changes nothing.
#[derive(Debug, Default)]
pub struct Wording {
    labels: BTreeMap<String, String>,
    /// Decimals of scores, if the user has chosen them.
    pub digits: Option<usize>,
    /// The spellings of each name for which a label was sought, the usual one first.
    sought: RefCell<Vec<Vec<String>>>,
}

impl Wording {
    /// Takes pairs of a name and its label.
    #[must_use]
    pub fn of(labels: &[(impl AsRef<str>, impl AsRef<str>)], digits: Option<usize>) -> Self {
        let labels = labels.iter().map(|(name, text)| (name.as_ref(), text.as_ref()));
        let labels = labels.map(|(name, text)| (sanitize_line(name), sanitize_line(text)));
        Self { labels: labels.collect(), digits, sought: RefCell::default() }
    }

    /// Returns the label of a thing with several spellings. The last spelling that has one decides, so
    /// the most specific comes last.
    #[must_use]
    pub fn label(&self, spellings: &[&str]) -> Option<String> {
        if self.labels.is_empty() {
            return None;
        }
        let spellings = Vec::from_iter(spellings.iter().map(|it| sanitize_line(it)));
        let label = spellings.iter().rev().find_map(|it| self.labels.get(it)).cloned();
        self.sought.borrow_mut().push(spellings);
        label
    }

    /// Returns the label of a key or a heading, or else that name.
    #[must_use]
    pub fn name(&self, name: &str) -> String {
        self.label(&[name]).unwrap_or_else(|| sanitize_line(name))
    }

    /// Returns the label of a key's value, which may be named without its folder or as `KEY:VALUE`.
    #[must_use]
    pub fn label_of_value(&self, key: &str, value: &str) -> Option<String> {
        let file = value.rsplit('/').find(|part| !part.is_empty())?;
        self.label(&[file, value, &format!("{key}:{value}")])
    }

    /// Returns the label of each value of a key, or else that value in the notation of the others.
    #[must_use]
    pub fn values(&self, key: &str, values: &[String]) -> Vec<String> {
        let pairs = values.iter().zip(in_one_notation(values.to_vec()));
        pairs.map(|(value, even)| self.label_of_value(key, value).unwrap_or(even)).collect()
    }

    /// Returns the heading of a score such as `acc@test.csv`. If it `is_only_set`, the test set has no name.
    #[must_use]
    pub fn score(&self, column: &str, is_only_set: bool) -> String {
        let Some((score, set)) = column.split_once('@') else {
            let short = column.strip_prefix("eval_").unwrap_or(column);
            return self.label(&[short, column]).unwrap_or_else(|| sanitize_line(column));
        };
        if is_only_set {
            let heading = sanitize_line(&format!("test {score}"));
            return self.label(&[score, &heading, column]).unwrap_or(heading);
        }
        let by_parts = format!("{}@{}", self.name(score), self.name(set));
        self.label(&[column]).unwrap_or(by_parts)
    }

    /// Returns the label of a row, followed by the marks of its scores.
    #[must_use]
    pub fn marked(&self, name: &str, marks: &BTreeSet<String>) -> String {
        with_marks(&self.name(name), marks)
    }

    /// Returns a warning about the labels that have replaced nothing, once the table or the figure is made.
    #[must_use]
    pub fn unused_warning(&self) -> Option<String> {
        let sought = self.sought.borrow();
        let known = BTreeSet::from_iter(sought.iter().flatten());
        let unused = Vec::from_iter(self.labels.keys().filter(|it| !known.contains(it)).cloned());
        if unused.is_empty() {
            return None;
        }
        let usual = sought.iter().filter_map(|spellings| spellings.first());
        let words = BTreeSet::from_iter(usual.filter(|name| name.parse::<f64>().is_err()));
        let listed = Vec::from_iter(words.iter().take(LISTED_MAX).map(|it| shortened(it, 40)));
        Some(format!(
            "--label found nothing named `{}`; it can rename `{}`{}",
            unused.join("` or `"),
            listed.join("`, `"),
            if words.len() > LISTED_MAX { " and others" } else { "" }
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_score_is_labelled_by_its_name_or_by_its_column() {
        let wording =
            Wording::of(&[("acc", "Accuracy"), ("acc@b.csv", "Hard"), ("loss", "NLL")], None);
        assert_eq!(wording.score("acc@a.csv", true), "Accuracy");
        assert_eq!(wording.score("acc@a.csv", false), "Accuracy@a.csv");
        assert_eq!(wording.score("acc@b.csv", false), "Hard");
        assert_eq!(wording.score("f1@a.csv", true), "test f1");
        assert_eq!(wording.score("eval_loss", true), "NLL");
        assert_eq!(wording.unused_warning(), None);
    }

    #[test]
    fn values_without_a_label_have_one_notation() {
        let values = ["1e-4", "0.001", "0.01"].map(String::from);
        let wording = Wording::of(&[("0.01", "high")], None);
        assert_eq!(wording.values("learning_rate", &values), ["1e-4", "1e-3", "high"]);
    }

    #[test]
    fn a_label_that_replaces_nothing_is_named() {
        let wording = Wording::of(&[("rank", "Rank"), ("small", "S")], None);
        assert_eq!(wording.name("r"), "r");
        assert_eq!(wording.label_of_value("model_name_or_path", "org/small").as_deref(), Some("S"));
        let warning = "--label found nothing named `rank`; it can rename `r`, `small`";
        assert_eq!(wording.unused_warning().as_deref(), Some(warning));
    }
}
