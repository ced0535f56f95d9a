//! Cells of a row that say how it is graded.

use fleetune_data::parse_literal;
use fleetune_shared::labels::Label;
use serde_json::{Map, Value};

pub(super) type Row = Map<String, Value>;

/// Returns a text, or a number or truth value as JSON writes it.
pub(super) fn as_text(value: &Value, name: &str) -> Result<String, String> {
    let found = match value {
        Value::String(text) => return Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => return Ok(value.to_string()),
        Value::Null => "null",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    };
    Err(format!("`{name}` is {found}, expected text or a number"))
}

/// Returns the texts of the list in the column `name`.
pub(super) fn as_texts(items: &[Value], name: &str) -> Result<Vec<String>, String> {
    items.iter().enumerate().map(|(i, item)| as_text(item, &format!("{name}[{i}]"))).collect()
}

/// Returns the choices and the index of the right one. `answer` is the choice, its index or its
/// letter; or its label, if the choices have their own.
pub(super) fn choice(choices: &Value, answer: &Value) -> Result<(Vec<String>, usize), String> {
    let parsed = choices.as_str().map(parse_literal).transpose();
    let parsed = parsed.map_err(|why| format!("`choices` is no list: {why}"))?;
    let choices = parsed.as_ref().unwrap_or(choices);
    if choices.is_object() {
        return labelled_choice(choices, answer);
    }
    let items = choices.as_array().ok_or("`choices` is no list")?;
    let texts = as_texts(items, "choices")?;
    let said = as_text(answer, "answer")?;
    let named = texts.iter().position(|choice| *choice == said);
    let label = Label::of(&said);
    let index = label.as_str().parse::<usize>().ok();
    let index = index.filter(|index| *index < texts.len());
    // In JSON the type tells an index from a choice. The cells of a table are all text.
    let is_typed = |named: usize| parsed.is_none() && items[named].is_string();
    let respelled = || texts.iter().position(|it| !answer.is_number() && Label::of(it) == label);
    let answer = match (named, index) {
        (Some(named), Some(index)) if is_typed(named) => {
            if answer.is_string() {
                named
            } else {
                index
            }
        }
        (Some(named), Some(index)) if texts[named] != texts[index] => {
            return Err(format!(
                "`answer` is {said}, which can be the choice {said} or the index of the choice {}; \
                 use JSONL with choices in quotation marks, where a number is an index",
                texts[index]
            ));
        }
        (None, Some(index)) => index,
        (Some(named), _) if answer.is_string() || !is_typed(named) => named,
        _ => letter(&said, &texts).or_else(respelled).ok_or_else(|| {
            format!(
                "`answer` is neither a choice nor its index, counted from 0, nor its letter: \
                 {answer} beside {} choices",
                texts.len()
            )
        })?,
    };
    Ok((texts, answer))
}

/// Reads choices as ARC has them: `{"text": [...], "label": [...]}`. Its labels can be numbers from 1.
fn labelled_choice(choices: &Value, answer: &Value) -> Result<(Vec<String>, usize), String> {
    let list = |key: &str| {
        let items = choices[key].as_array();
        let items = items.ok_or("`choices` is no list, and lacks the list `text` or `label`")?;
        as_texts(items, &format!("choices.{key}"))
    };
    let texts = list("text")?;
    let labels = list("label")?;
    if texts.len() != labels.len() {
        return Err(format!("`choices` has {} texts, but {} labels", texts.len(), labels.len()));
    }
    let said = Label::of(&as_text(answer, "answer")?);
    match labels.iter().position(|label| Label::of(label) == said) {
        Some(index) => Ok((texts, index)),
        None => {
            Err(format!("the answer is {answer}, expected one of the labels {}", labels.join(", ")))
        }
    }
}

/// Returns the index that `B`, `b`, `B.` or `(B)` stands for. A choice that is this letter comes first.
fn letter(said: &str, choices: &[String]) -> Option<usize> {
    let said = said.trim().trim_start_matches('(').trim_end_matches([')', '.']);
    let [letter @ (b'A'..=b'Z' | b'a'..=b'z')] = said.as_bytes() else { return None };
    let named = choices.iter().position(|choice| choice.trim().eq_ignore_ascii_case(said));
    let index = usize::from(letter.to_ascii_uppercase() - b'A');
    named.or((index < choices.len()).then_some(index))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn any_short_answer_names_a_choice_or_is_refused() {
        let parts = ["", " ", "(", ")", ".", "0", "1", "9", "-", "A", "c", "Z", "é", "dry"];
        for (number, count) in (0..parts.len().pow(3)).zip((0..3).cycle()) {
            let said = [0, 1, 2].map(|at| parts[number / parts.len().pow(at) % parts.len()]);
            let found = choice(&json!(["dry", "1"][..count]), &json!(said.concat()));
            assert!(found.ok().is_none_or(|(_, index)| index < count), "{said:?}");
        }
    }

    #[test]
    fn an_answer_is_a_choice_or_its_index() {
        for (choices, answer, right) in [
            (json!([7, "dry", "wet"]), json!(1), Some(1)),
            (json!([7, "dry", "wet"]), json!(7), Some(0)),
            (json!(["1", "2", "3"]), json!(1), Some(1)),
            (json!(["1", "2", "3"]), json!("1"), Some(0)),
            (json!(["1", "2", "3"]), json!(3), None),
            (json!(["a", "b"]), json!("1"), Some(1)),
            (json!(["a", "b"]), json!("2"), None),
            (json!(["dry", "wet"]), json!("0"), Some(0)),
            (json!(["dry", "wet"]), json!("B"), Some(1)),
            (json!("['dry', 'wet']"), json!(" (a)"), Some(0)),
            (json!(["dry", "wet"]), json!("C"), None),
            (json!(["dry", "wet"]), json!("Ä"), None),
            (json!(["B", "A"]), json!("B"), Some(0)),
            (json!(["B", "A"]), json!("b"), Some(0)),
            (json!("['a' 'b']"), json!("1"), Some(1)),
            (json!("['a', 'b']"), json!("1.0"), Some(1)),
            (json!("[\"a\", \"b\"]"), json!("a"), Some(0)),
            (json!(["False", "True"]), json!(true), Some(1)),
            (json!({"text": ["a", "b"], "label": ["A", "B"]}), json!("B"), Some(1)),
            (json!("{'text': ['2', '1'], 'label': ['1', '2']}"), json!(1), Some(0)),
            (json!({"text": ["a", "b"], "label": ["1", "2"]}), json!("0"), None),
            (json!({"text": ["a"], "label": ["A", "B"]}), json!("B"), None),
            // Two readings that differ.
            (json!([1, 2, 3]), json!(1), None),
            (json!("['1', '2', '3']"), json!("1"), None),
            (json!("['0', '1']"), json!("1"), Some(1)),
            (json!(["a", null]), json!(0), None),
        ] {
            let found = choice(&choices, &answer).map(|(_, index)| index);
            assert_eq!(found.clone().ok(), right, "{choices} {answer}: {found:?}");
        }
    }
}
