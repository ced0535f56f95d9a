//! Check whether the first rows of a file, which `eval --limit` measures, can stand for the others.

use std::collections::BTreeMap;

use fleetune_shared::labels::Label;
use fleetune_shared::{FailureKind, Notice};

use super::item::{Expected, Item, Texts};
use super::read::TaskSet;
use crate::Result;

/// Number of rows after the limit whose expected answers are compared with those before it.
const LATER_ROWS_MAX: usize = 100_000;
/// Length at which expected answers are cut, in characters.
const ANSWER_CHARS_MAX: usize = 60;
/// Twice this bounds the share of shuffled files that get the warning.
const FALSE_ALARMS: f64 = 0.01;

/// Number of rows among the first ones, and among all that were read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    first: usize,
    all: usize,
}

impl Count {
    fn add(&mut self, is_first: bool) {
        self.first += usize::from(is_first);
        self.all += 1;
    }
}

/// Says that a file has more rows than the limit of `tasks`, if it has. That is a warning if their
/// expected answers show that the first rows are no random sample.
///
/// # Errors
/// If the machine fails to read the file. An invalid row after the limit only ends the reading.
pub fn limit_notice(tasks: &TaskSet) -> Result<Option<Notice>> {
    let Some(limit) = tasks.reached_limit() else { return Ok(None) };
    let mut rows = Count::default();
    let mut answers: BTreeMap<String, Count> = BTreeMap::new();
    let read = tasks.for_each_up_to(limit.saturating_add(LATER_ROWS_MAX), |item| {
        let is_first = rows.all < limit;
        rows.add(is_first);
        if let Some(answer) = expected_text(&item) {
            let answer = Label::of(&answer).as_str().chars().take(ANSWER_CHARS_MAX).collect();
            answers.entry(answer).or_default().add(is_first);
        }
        Ok(())
    });
    match read {
        Ok(()) if rows.all == limit => return Ok(None),
        Err(error) if error.kind() != FailureKind::Input => return Err(error),
        _ => {}
    }
    let remedy = format!("`--sample {limit}` draws rows at random");
    Ok(Some(match most_skewed(&answers, rows) {
        None if limit == 1 => Notice::note(format!("only the first row is measured; {remedy}")),
        None => Notice::note(format!("only the first {limit} rows are measured; {remedy}")),
        Some((answer, Count { first, all })) => Notice::warning(format!(
            "the first {limit} rows are not typical of the file, which may be sorted: {first} of \
             them expect `{answer}`, against {all} of the first {}; {remedy}",
            rows.all
        )),
    }))
}

fn expected_text(item: &Item) -> Option<String> {
    match (&item.expected, &item.texts) {
        (Some(Expected::Message(message)), _) => message["content"].as_str().map(str::to_owned),
        (Some(Expected::AnyOf(texts)), _) => texts.first().cloned(),
        (Some(Expected::Set(set)), _) => Some(set.to_string()),
        (_, Some(Texts::Choices { choices, answer, .. })) => Some(choices[*answer].clone()),
        _ => None,
    }
}

/// Returns the answer whose share of the first rows is furthest from its share of all, if chance does
/// not explain that. By Chernoff's bound, `n` random rows have a share as far off as `q` from `p` with
/// a probability of at most `exp(-n KL(q, p))`.
fn most_skewed(answers: &BTreeMap<String, Count>, rows: Count) -> Option<(&str, Count)> {
    let term = |q: f64, p: f64| if q > 0.0 { q * (q / p).ln() } else { 0.0 };
    let surprise = |count: &Count| {
        let q = count.first as f64 / rows.first as f64;
        let p = count.all as f64 / rows.all as f64;
        rows.first as f64 * (term(q, p) + term(1.0 - q, 1.0 - p))
    };
    let (answer, count) = answers.iter().max_by(|a, b| surprise(a.1).total_cmp(&surprise(b.1)))?;
    let is_skewed = surprise(count) > (answers.len() as f64 / FALSE_ALARMS).ln();
    is_skewed.then_some((answer.as_str(), *count))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use fleetune_shared::recipe::Prompting;
    use serde_json::json;
    use tempfile::NamedTempFile;

    use super::super::options::EvalOptions;
    use super::*;

    /// Writes 48 questions with the answers of `answer`, and then `end`.
    fn file(answer: fn(usize) -> usize, end: &str) -> NamedTempFile {
        let row =
            |n: usize| format!("{}\n", json!({"question": format!("{n}?"), "answer": answer(n)}));
        let file = NamedTempFile::new().unwrap();
        std::fs::write(file.path(), (0..48).map(row).collect::<String>() + end).unwrap();
        file
    }

    fn notice(file: &NamedTempFile, limit: usize) -> Option<Notice> {
        let options = EvalOptions { limit: Some(limit), ..EvalOptions::default() };
        let tasks = TaskSet::preview(file.path(), &Prompting::default(), &options).unwrap();
        limit_notice(&tasks).unwrap()
    }

    #[test]
    fn only_the_first_rows_of_a_sorted_file_get_a_warning() {
        let sorted = file(|n| n / 24, "");
        let warning = notice(&sorted, 12).unwrap();
        assert!(
            warning.as_warning().is_some_and(|it| it.contains("24 of the first 48")),
            "{warning}"
        );
        assert_eq!([notice(&sorted, 48), notice(&sorted, 49)], [None, None]);
        for other in [file(|n| n % 2, ""), file(|n| n, ""), file(|_| 7, "not a row")] {
            let note = notice(&other, 12).unwrap().to_string();
            assert!(note.starts_with("only the first 12 rows"), "{note}");
        }
    }

    #[test]
    fn a_sample_has_rows_from_the_whole_file_and_is_always_the_same() {
        let sorted = file(|n| n / 24, "");
        let answers = |count| {
            let options =
                EvalOptions { sample: NonZeroUsize::new(count), ..EvalOptions::default() };
            let tasks = TaskSet::preview(sorted.path(), &Prompting::default(), &options).unwrap();
            assert_eq!(limit_notice(&tasks).unwrap(), None);
            let items = tasks.items().unwrap();
            Vec::from_iter(
                items.iter().map(|it| (it.hash.clone(), expected_text(it).as_deref() == Some("1"))),
            )
        };
        let drawn = answers(16);
        assert_eq!((drawn.len(), answers(99).len()), (16, 48));
        assert!(!drawn[0].1 && drawn[15].1, "{drawn:?}");
        assert_eq!(drawn, answers(16));
    }
}
