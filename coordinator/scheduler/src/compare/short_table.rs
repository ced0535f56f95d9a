//! The short table of means and deviations, for a terminal, for CSV, for Markdown and for LaTeX.

use std::fmt::Write;

use serde_json::{Map, Value, json};

use super::column_names::is_one_set;
use super::csv::csv_table;
use super::report::{Comparison, Spread};
use super::study::Study;
use super::value_texts::{MISSING, value_text};
use super::wording::Wording;

/// Decimals of a score, unless the user asks for others.
const DIGITS: usize = 4;

/// Cells of a [`Study`], before any markup.
#[derive(Debug)]
pub struct ShortTable {
    /// Headings of the columns with text, which precede those with numbers.
    names: Vec<String>,
    /// Headings of the scores.
    scores: Vec<String>,
    /// Rows of the configurations, and of the baselines.
    sections: [Vec<Row>; 2],
    /// Heading of the column with the number of seeds, which precedes the scores.
    seeds: Option<String>,
    digits: usize,
}

#[derive(Debug)]
struct Row {
    names: Vec<String>,
    /// Number of seeds; `None` for a baseline.
    seeds: Option<usize>,
    scores: Vec<Option<Spread>>,
}

impl ShortTable {
    /// Returns the table with the usual names and digits.
    #[must_use]
    pub fn of(study: &Study) -> Self {
        Self::worded(study, &Wording::default())
    }

    /// Returns the table with the user's labels and digits.
    fn worded(study: &Study, wording: &Wording) -> Self {
        let mut keys = study.keys.clone();
        // Without configurations, only the baselines tell the models apart.
        for key in study.baselines.iter().flat_map(|it| it.values.keys()) {
            let first = study.baselines.iter().find_map(|it| it.values.get(key));
            let differs = study
                .baselines
                .iter()
                .filter_map(|it| it.values.get(key))
                .any(|it| Some(it) != first);
            if differs && !keys.contains(key) {
                keys.push(key.clone());
            }
        }
        let names = |name: &str, values: &Map<String, Value>| {
            let cell = |key: &String| {
                let text = values.get(key).map(value_text).unwrap_or_default();
                wording.label_of_value(key, &text).unwrap_or(text)
            };
            Vec::from_iter([name.to_owned()].into_iter().chain(keys.iter().map(cell)))
        };
        let trained = study.configurations.iter().map(|it| Row {
            names: names(&wording.marked("fine-tuned", &it.marks), &it.values),
            seeds: it.scores.values().map(|spread| spread.n).max(),
            scores: study.columns.iter().map(|name| it.scores.get(name).copied()).collect(),
        });
        let once = |mean: &f64| Spread { n: 1, mean: *mean, std: None };
        let baselines = study.baselines.iter().map(|it| Row {
            names: names(&wording.marked(&it.name, &it.marks), &it.values),
            seeds: None,
            scores: study.columns.iter().map(|name| it.scores.get(name).map(once)).collect(),
        });
        let sections = [trained.collect(), baselines.collect()];
        let headings = ["answers by"].into_iter().chain(keys.iter().map(String::as_str));
        Self {
            names: headings.map(|it| wording.name(it)).collect(),
            scores: headings_of(&study.columns, wording),
            sections,
            seeds: Some(wording.name("seeds")),
            digits: wording.digits.unwrap_or(DIGITS),
        }
    }

    /// Returns the table that is exported for a `comparison` and its `study`.
    ///
    /// # Errors
    /// If no configuration has a score.
    pub fn for_export(
        comparison: &Comparison,
        study: &Study,
        wording: &Wording,
    ) -> Result<Self, String> {
        if comparison.has_versions {
            Ok(Self::of_versions(comparison, wording))
        } else if study.configurations.is_empty() {
            Err(format!("no complete job has a value of `{}` yet", study.columns[0]))
        } else {
            Ok(Self::worded(study, wording))
        }
    }

    /// Returns the table with a row for each version or job, and all their scores.
    fn of_versions(comparison: &Comparison, wording: &Wording) -> Self {
        let columns = Vec::from_iter(comparison.metrics.iter().map(|it| it.name.clone()));
        let once = |mean: f64| Spread { n: 1, mean, std: None };
        let rows = comparison.jobs.iter().map(|it| Row {
            names: vec![wording.marked(&it.of.to_string(), &it.marks_in(&columns).collect())],
            seeds: None,
            scores: columns.iter().map(|name| it.score(name).map(once)).collect(),
        });
        Self {
            names: vec![wording.name("model")],
            scores: headings_of(&columns, wording),
            sections: [rows.collect(), Vec::new()],
            seeds: None,
            digits: wording.digits.unwrap_or(DIGITS),
        }
    }

    /// Returns the headings and each section as cells. `text` escapes users' text, and `number` marks
    /// up a mean with its deviation.
    fn cells(
        &self,
        text: fn(&str) -> String,
        number: fn(f64, Option<f64>, usize) -> String,
    ) -> (Vec<String>, [Vec<Vec<String>>; 2]) {
        let headings = self.names.iter().chain(&self.seeds).chain(&self.scores);
        let headings = headings.map(|heading| text(heading)).collect();
        let number = |mean, std| number(mean, std, self.digits);
        let cells = |row: &Row| {
            let score = |spread: &Option<Spread>| match *spread {
                None => text(MISSING),
                // A mean of fewer values than the row has seeds would mislead.
                Some(Spread { n, mean, std }) if row.seeds.is_some_and(|seeds| n < seeds) => {
                    format!("{} (n={n})", number(mean, std))
                }
                Some(Spread { mean, std, .. }) => number(mean, std),
            };
            let seeds = row.seeds.map(|count| count.to_string()).unwrap_or_default();
            let names = row.names.iter().map(|name| text(name));
            names
                .chain(self.seeds.is_some().then_some(seeds))
                .chain(row.scores.iter().map(score))
                .collect()
        };
        (headings, self.sections.each_ref().map(|rows| rows.iter().map(cells).collect()))
    }

    /// Returns the number of leading columns that have text.
    #[must_use]
    pub fn name_columns(&self) -> usize {
        self.names.len()
    }

    /// Returns the headings and the rows without markup.
    #[must_use]
    pub fn plain(&self) -> (Vec<String>, Vec<Vec<String>>) {
        let (headings, sections) = self.cells(str::to_owned, plain_number);
        (headings, sections.concat())
    }

    /// Returns CSV with all digits. A score has its mean, and then its deviation and its number of values.
    ///
    /// # Errors
    /// If the CSV writer fails.
    pub fn csv(&self) -> Result<Vec<u8>, ::csv::Error> {
        let parts = |score: &String| ["", "_std", "_n"].map(|end| format!("{score}{end}"));
        let texts = self.names.iter().chain(&self.seeds).cloned();
        let headings = Vec::from_iter(texts.chain(self.scores.iter().flat_map(parts)));
        let numbers = |spread: &Option<Spread>| match *spread {
            Some(Spread { n, mean, std }) => [json!(mean), json!(std), json!(n)],
            None => [Value::Null, Value::Null, Value::Null],
        };
        let cells = |row: &Row| {
            let names = row.names.iter().map(|name| json!(name));
            let seeds = self.seeds.as_ref().map(|_| json!(row.seeds));
            Vec::from_iter(names.chain(seeds).chain(row.scores.iter().flat_map(numbers)))
        };
        csv_table(&headings, self.sections.iter().flatten().map(cells))
    }

    /// Returns a table of GitHub's Markdown.
    #[must_use]
    pub fn markdown(&self) -> String {
        let (headings, sections) = self.cells(markdown_text, plain_number);
        let rule = (0..headings.len()).map(|at| if at < self.names.len() { "---" } else { "--:" });
        let rule = rule.map(String::from).collect();
        let rows = [headings, rule].into_iter().chain(sections.into_iter().flatten());
        rows.map(|cells| format!("| {} |\n", cells.join(" | "))).collect()
    }

    /// Returns a `tabular` that needs no package.
    #[must_use]
    pub fn latex(&self) -> String {
        let (headings, sections) = self.cells(latex_text, latex_number);
        let columns = "l".repeat(self.names.len()) + &"r".repeat(headings.len() - self.names.len());
        let mut text = format!("\\begin{{tabular}}{{{columns}}}\n\\hline\n");
        for rows in [vec![headings]].into_iter().chain(sections).filter(|rows| !rows.is_empty()) {
            for cells in rows {
                let _ = writeln!(text, "{} \\\\", cells.join(" & "));
            }
            text += "\\hline\n";
        }
        text + "\\end{tabular}\n"
    }
}

/// Leaves the name of the test set out of columns such as `acc@test.csv`, if all have the same.
fn headings_of(columns: &[String], wording: &Wording) -> Vec<String> {
    let is_one_set = is_one_set(columns);
    columns.iter().map(|column| wording.score(column, is_one_set)).collect()
}

fn plain_number(mean: f64, std: Option<f64>, digits: usize) -> String {
    let deviation = std.map(|std| format!(" ± {std:.digits$}")).unwrap_or_default();
    format!("{mean:.digits$}{deviation}")
}

fn latex_number(mean: f64, std: Option<f64>, digits: usize) -> String {
    format!("${}$", plain_number(mean, std, digits).replace('±', "\\pm"))
}

/// Escapes all that could begin markup or HTML, or end a cell. `_` within a word begins nothing.
fn markdown_text(text: &str) -> String {
    let letters = Vec::from_iter(text.chars());
    let is_in_word = |at: usize| {
        let beside = [at.wrapping_sub(1), at + 1].map(|it| letters.get(it));
        beside.iter().all(|it| it.is_some_and(|letter| letter.is_alphanumeric()))
    };
    let mut escaped = String::new();
    for (at, letter) in letters.iter().enumerate() {
        if "\\`*[]<>|&~$!".contains(*letter) || (*letter == '_' && !is_in_word(at)) {
            escaped.push('\\');
        }
        escaped.push(*letter);
    }
    escaped
}

/// Escapes all that LaTeX would run, drop or join. Letters outside ASCII stay, and need the fonts of
/// the document.
fn latex_text(text: &str) -> String {
    let mut escaped = String::new();
    for letter in text.chars() {
        match letter {
            '&' | '%' | '$' | '#' | '_' | '{' | '}' => escaped.extend(['\\', letter]),
            '\\' => escaped += "\\textbackslash{}",
            '~' => escaped += "\\textasciitilde{}",
            '^' => escaped += "\\textasciicircum{}",
            '<' => escaped += "\\textless{}",
            '>' => escaped += "\\textgreater{}",
            '|' => escaped += "\\textbar{}",
            '"' => escaped += "\\texttt{\\char34}",
            '–' => escaped += "--",
            // After the `\\` of the row above, they would be read as its options.
            '[' | '*' if escaped.is_empty() => escaped.extend(['{', letter, '}']),
            // Two of them would become one sign.
            '-' | '`' | '\'' if escaped.ends_with([letter, '!', '?']) => {
                escaped.extend(['{', '}', letter]);
            }
            _ => escaped.push(letter),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use fleetune_shared::JobId;

    use super::*;
    use crate::compare::study::{Baseline, Configuration};

    fn table(model: &str) -> ShortTable {
        ShortTable::of(&study(model))
    }

    fn study(model: &str) -> Study {
        let values = Map::from_iter([("model_name_or_path".to_owned(), json!(model))]);
        let scores = [0.5, 0.75].map(|value| [("acc@t.csv".to_owned(), value)].into());
        let trained = Configuration::of(values.clone(), scores.iter().map(|it| (JobId(1), it)));
        let (name, scores) = ("base, 0-shot".into(), scores[0].clone());
        let base = Baseline::new(name, values, JobId(2), scores);
        Study::new(vec!["acc@t.csv".into()], vec![trained], vec![base])
    }

    #[test]
    fn markdown_and_latex_have_the_same_cells() {
        assert_eq!(
            table("org/m").markdown(),
            "| answers by | model_name_or_path | seeds | test acc |\n\
             | --- | --- | --: | --: |\n\
             | fine-tuned | org/m | 2 | 0.6250 ± 0.1768 |\n\
             | base, 0-shot | org/m |  | 0.5000 |\n"
        );
        assert_eq!(
            table("org/m").latex(),
            "\\begin{tabular}{llrr}\n\\hline\n\
             answers by & model\\_name\\_or\\_path & seeds & test acc \\\\\n\\hline\n\
             fine-tuned & org/m & 2 & $0.6250 \\pm 0.1768$ \\\\\n\\hline\n\
             base, 0-shot & org/m &  & $0.5000$ \\\\\n\\hline\n\\end{tabular}\n"
        );
    }

    #[test]
    fn csv_has_all_digits_and_no_formula() {
        assert_eq!(
            String::from_utf8(table("=1+1").csv().unwrap()).unwrap(),
            "answers by,model_name_or_path,seeds,test acc,test acc_std,test acc_n\r\n\
             fine-tuned,'=1+1,2,0.625,0.1767766952966369,2\r\n\
             \"base, 0-shot\",'=1+1,,0.5,,1\r\n"
        );
    }

    #[test]
    fn a_paper_gets_its_own_labels_and_digits() {
        let labels = [
            ("answers by", "Method"),
            ("model_name_or_path", "Model"),
            ("m", "M & M"),
            ("acc", "Accuracy (%)"),
            ("base, 0-shot", "[zero-shot]"),
        ];
        assert_eq!(
            ShortTable::worded(&study("org/m"), &Wording::of(&labels, Some(1))).latex(),
            "\\begin{tabular}{llrr}\n\\hline\n\
             Method & Model & seeds & Accuracy (\\%) \\\\\n\\hline\n\
             fine-tuned & M \\& M & 2 & $0.6 \\pm 0.2$ \\\\\n\\hline\n\
             {[}zero-shot] & M \\& M &  & $0.5$ \\\\\n\\hline\n\\end{tabular}\n"
        );
    }

    #[test]
    fn users_text_stays_text() {
        let table = table("a|b <i> _c_ \\input{x} 5% & --\n");
        let markdown = r"| a\|b \<i\> \_c\_ \\input{x} 5% \& -- |";
        assert!(table.markdown().contains(markdown), "{}", table.markdown());
        let latex =
            r"a\textbar{}b \textless{}i\textgreater{} \_c\_ \textbackslash{}input\{x\} 5\% \& -{}-";
        assert!(table.latex().contains(latex), "{}", table.latex());
    }
}
