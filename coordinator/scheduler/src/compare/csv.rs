//! A comparison as CSV, with one row for each job or version. No cell is a formula for a spreadsheet.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::report::{Comparison, MetricSource, Row, SeedGroup};

/// Returns the table as RFC 4180 describes it, with a header.
///
/// # Errors
/// If the CSV writer fails.
pub fn to_csv(comparison: &Comparison) -> Result<Vec<u8>, ::csv::Error> {
    let groups: BTreeMap<_, _> = (comparison.groups.iter())
        .flat_map(|group| group.jobs.iter().map(move |id| (*id, group)))
        .collect();
    let scores = comparison.jobs.iter().flat_map(|row| &row.metrics);
    let marked = BTreeSet::from_iter(scores.filter(|it| it.1.mark.is_some()).map(|it| it.0));
    let row = |row: &Row| {
        let group = row.job().and_then(|id| groups.get(&id).copied());
        cells(comparison, row, group, &marked).into_iter()
    };
    let first = comparison.jobs.iter().take(1).flat_map(row);
    let headings: Vec<String> = first.map(|(heading, _)| heading).collect();
    let values = |it| row(it).map(|(_, value)| value).collect();
    csv_table(&headings, comparison.jobs.iter().map(values))
}

/// Returns any table as CSV, in which no heading and no text is a formula. `null` is an empty cell.
///
/// # Errors
/// If a row has more or fewer cells than there are headings.
pub fn csv_table(
    headings: &[String],
    rows: impl IntoIterator<Item = Vec<Value>>,
) -> Result<Vec<u8>, ::csv::Error> {
    let mut writer =
        ::csv::WriterBuilder::new().terminator(::csv::Terminator::CRLF).from_writer(Vec::new());
    writer.write_record(headings.iter().map(|heading| inert(heading)))?;
    for row in rows {
        writer.write_record(row.iter().map(text))?;
    }
    writer.into_inner().map_err(|error| error.into_error().into())
}

/// Returns the first cells of a row, which precede its keys and metrics.
fn first_cells(comparison: &Comparison, row: &Row) -> Vec<(&'static str, Value)> {
    if comparison.has_versions {
        return vec![
            ("reference", json!(row.of.to_string())),
            ("aliases", json!(row.alias_list())),
            ("from", json!(row.name)),
        ];
    }
    vec![
        ("job", json!(row.job())),
        ("name", json!(row.name)),
        ("user", json!(row.user)),
        ("status", json!(row.status)),
        ("steps", json!(row.steps)),
        ("steps_total", json!(row.steps_total)),
        ("result_step", json!(row.result_step)),
        ("gpu_hours", json!(row.gpu_hours)),
        ("device", json!(row.device)),
    ]
}

/// Returns the cells of a row with their headings, which are the same for all rows. `marked` has the
/// metrics in which any row has a mark.
fn cells(
    comparison: &Comparison,
    row: &Row,
    group: Option<&SeedGroup>,
    marked: &BTreeSet<&String>,
) -> Vec<(String, Value)> {
    let first = first_cells(comparison, row).into_iter();
    let mut cells: Vec<_> = first.map(|(name, it)| (name.to_owned(), it)).collect();
    cells.extend(row.values.clone());
    for metric in &comparison.metrics {
        let mut add = |end: &str, value: Value| cells.push((metric.name.clone() + end, value));
        let found = row.metrics.get(&metric.name);
        add("", json!(found.map(|it| it.value)));
        if metric.source == MetricSource::HeldOut {
            add("_step", json!(found.and_then(|it| it.step)));
            add("_best", json!(found.and_then(|it| it.best)));
            add("_best_step", json!(found.and_then(|it| it.best_step)));
        }
        if marked.contains(&metric.name) {
            add("_mark", json!(found.and_then(|it| it.mark.as_ref())));
        }
        if !comparison.groups.is_empty() {
            let spread = group.and_then(|group| group.metrics.get(&metric.name));
            add("_n", json!(spread.map(|it| it.n)));
            add("_mean", json!(spread.map(|it| it.mean)));
            add("_std", json!(spread.and_then(|it| it.std)));
        }
    }
    let tags = Vec::from_iter(row.annotation.tags.iter().map(String::as_str)).join(",");
    cells.extend([("tags".into(), json!(tags)), ("note".into(), json!(row.annotation.note))]);
    cells
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        Value::String(text) => inert(text),
        Value::Array(_) | Value::Object(_) => inert(&value.to_string()),
    }
}

/// Puts `'` before text that a spreadsheet would take for a formula, as OWASP advises. It does the
/// same after `;`, tabs and line breaks, where a cell begins if the file is read with another
/// separator.
#[must_use]
pub fn inert(text: &str) -> String {
    let is_formula = |rest: &str| {
        let rest =
            rest.trim_start_matches(|c: char| c.is_whitespace() || c.is_control() || c == '"');
        rest.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
    };
    let mut safe = String::with_capacity(text.len() + 1);
    for (index, part) in text.split_inclusive([';', '\t', '\r', '\n']).enumerate() {
        let is_hidden = index == 0 && text.trim_start_matches(' ').starts_with(['\t', '\r']);
        if is_hidden || is_formula(part) || (index == 0 && is_formula(text)) {
            safe.push('\'');
        }
        safe.push_str(part);
    }
    safe
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn formulas_become_text_and_negative_numbers_stay_numbers() {
        for formula in ["=1+1", "+1", "-1", "@SUM(A1)", "  =1", "\u{a0}=1", "\tx", "\rx", " \tx"] {
            assert_eq!(text(&json!(formula)), format!("'{formula}"));
        }
        assert_eq!(text(&json!("a;=1")), "a;'=1");
        assert_eq!(text(&json!("lr=1e-4; r=8")), "lr=1e-4; r=8");
        assert_eq!(text(&json!(-0.25)), "-0.25");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn no_separator_makes_a_formula_and_no_text_is_lost(text in "[-=+@ \t\r\n;a]{0,12}") {
            let safe = inert(&text);
            for cell in safe.split([';', '\t', '\r', '\n']) {
                prop_assert!(!cell.trim_start().starts_with(['=', '+', '-', '@']), "{:?}", safe);
            }
            prop_assert!(!safe.starts_with(['\t', '\r']));
            prop_assert_eq!(safe.replace('\'', ""), text);
        }
    }
}
