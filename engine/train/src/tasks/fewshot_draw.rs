//! The draw of few-shot examples from training rows.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};

use fleetune_data::RowReader;
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::rows::options::FileOptions;
use fleetune_shared::labels::Label;
use fleetune_shared::recipe::Prompting;

use super::cells::Row;
use super::fewshot::Solved;
use super::item::{Item, Scoring};
use super::options::EvalOptions;
use super::read::{Source, TaskSet};
use crate::{EngineError, Result};

/// Gives an evaluation on the `test` file `count` examples from the `training` files, which are read
/// by `of_file`. `trained` is the way in which the model was asked in training.
///
/// No example has the prompt of a test row. Each different answer gets an example before any gets a
/// second, so six examples of six classes show them all. The draw depends only on the contents of the
/// rows, so every model gets the same examples in the same order.
///
/// # Errors
/// [`EngineError::input`] for an invalid row, or if too few rows can be examples.
pub fn draw_examples(
    (training, of_file): (&[PathBuf], &FileOptions),
    test: &Path,
    count: usize,
    trained: &Prompting,
    options: &mut EvalOptions,
) -> Result<()> {
    let mut tested: HashSet<PromptId> = HashSet::new();
    TaskSet::preview(test, trained, options)?.for_each_up_to(usize::MAX, |item| {
        tested.extend(item.prompt_id.map(|it| it.trimmed));
        Ok(())
    })?;

    let prompting = options.request().over(trained);
    let reader = RowReader::new(&prompting, true)?;
    let of_file = of_file.clone().for_layout(&prompting.layout);
    let (mut draw, latest) = (Draw::new(count), RefCell::new(Row::new()));
    for path in training {
        let options = of_file.clone();
        let source = Source::new(path, options, usize::MAX);
        let read = |row: &Row| {
            latest.replace(row.clone());
            Item::read(&reader, row, Scoring::default())
        };
        source.for_each(read, |item| {
            let is_tested = item.prompt_id.is_some_and(|prompt| tested.contains(&prompt.trimmed));
            if let Some(Solved { answer, .. }) = Solved::of(&item).filter(|_| !is_tested) {
                let answer = Label::of(answer["content"].as_str().unwrap_or_default());
                draw.offer(item.hash.clone(), answer, latest.take());
            }
            Ok(())
        })?;
    }
    let rows = draw.into_rows();
    if rows.len() < count {
        return Err(EngineError::input(format!(
            "training rows that can be few-shot examples: {}, expected {count}; an example needs a \
             question and its answer, no images, and a prompt that no test row has",
            rows.len()
        )));
    }
    options.fewshot_rows = rows;
    Ok(())
}

/// The rows with the lowest hashes, for each of the answers that may still give an example.
struct Draw {
    count: usize,
    by_answer: HashMap<Label, BTreeMap<String, Row>>,
}

impl Draw {
    fn new(count: usize) -> Self {
        Self { count, by_answer: HashMap::new() }
    }

    fn offer(&mut self, hash: String, answer: Label, row: Row) {
        let rows = self.by_answer.entry(answer).or_default();
        rows.insert(hash, row);
        if rows.len() > self.count {
            rows.pop_last();
        }
        // With more answers than examples, only the first row of each counts.
        if self.by_answer.len() > self.count {
            let last = self.by_answer.iter().max_by_key(|(_, rows)| rows.keys().next());
            if let Some(answer) = last.map(|(answer, _)| answer.clone()) {
                self.by_answer.remove(&answer);
            }
        }
    }

    /// Takes the first row of each answer, then the second of each, and so on.
    fn into_rows(self) -> Vec<Row> {
        let rows = self.by_answer.into_values().flat_map(|rows| rows.into_iter().enumerate());
        let by_turns = BTreeMap::from_iter(rows.map(|(turn, (hash, row))| ((turn, hash), row)));
        by_turns.into_values().take(self.count).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tempfile::NamedTempFile;

    use super::*;

    fn file(numbers: impl Iterator<Item = usize>, answer: fn(usize) -> usize) -> NamedTempFile {
        let row = |n| format!("{}\n", json!({"question": format!("{n}?"), "answer": answer(n)}));
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, numbers.map(row).collect::<String>()).unwrap();
        file
    }

    fn draw(training: &NamedTempFile, test: &NamedTempFile, count: usize) -> Result<Vec<Row>> {
        let mut options = EvalOptions { limit: Some(1), ..EvalOptions::default() };
        let training = (&[training.path().into()][..], &FileOptions::default());
        draw_examples(training, test.path(), count, &Prompting::default(), &mut options)?;
        Ok(options.fewshot_rows)
    }

    #[test]
    fn examples_cover_rare_classes_in_any_order_of_the_file() {
        let class = |n: usize| n.min(2);
        let test = file(90..92, class);
        let drawn = draw(&file(0..40, class), &test, 4).unwrap();
        let mut classes = Vec::from_iter(drawn.iter().map(|row| row["answer"].to_string()));
        classes.sort();
        assert_eq!(classes, ["0", "1", "2", "2"]);
        for answer in [class, |n| n] {
            let [forward, backward] = [file(0..40, answer), file((0..40).rev(), answer)];
            assert_eq!(draw(&forward, &test, 4).unwrap(), draw(&backward, &test, 4).unwrap());
        }
    }

    #[test]
    fn no_example_has_the_prompt_of_a_test_row_even_beyond_the_limit() {
        let (training, test) = (file(0..6, |n| n), file(2..9, |_| 7));
        let drawn = draw(&training, &test, 2).unwrap();
        assert!(drawn.iter().all(|row| row["answer"].as_u64() < Some(2)), "{drawn:?}");
        let refusal = draw(&training, &test, 3).unwrap_err().to_string();
        assert!(refusal.contains("few-shot examples: 2, expected 3"), "{refusal}");
    }
}
