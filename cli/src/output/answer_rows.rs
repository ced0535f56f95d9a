//! Listed answers, with their scores, their whole texts and the difference from the expected text.

use fleetune_analysis::marks::{Marks, Span};
use serde_json::Value;

use super::conversation::{earlier_turns, unanswered};
use super::{Colour, Style, sanitize, sanitize_line, wrapped};

/// Characters of a text after which only `--output json` has the rest.
const TEXT_CHARS: usize = 4000;
/// Length from which the start that all questions share is shown only once.
const SHARED_BYTES_MIN: usize = 40;
/// Columns before a text.
const INDENT: u16 = 12;

/// How the parts that differ stand out.
#[derive(Clone, Copy)]
struct Emphasis {
    colour: Colour,
    /// Marks before and after a part, where there are no colours.
    brackets: [&'static str; 2],
}

const MISSING: Emphasis = Emphasis { colour: Colour::Good, brackets: ["[-", "-]"] };
const ADDED: Emphasis = Emphasis { colour: Colour::Bad, brackets: ["{+", "+}"] };

/// Returns a paragraph for each row of a page.
pub(super) fn paragraphs(rows: &[Value], style: Style) -> Vec<String> {
    let start = common_start(rows);
    let paragraph = |(at, row): (usize, &Value)| {
        let text = if at > 0 && start > 0 {
            format!("…{}", &question(row)[start..])
        } else {
            question(row).to_owned()
        };
        let text = text + row["observation"].as_str().unwrap_or_default();
        let asked = (!text.is_empty()).then(|| vec![Span { text, changed: false }]);
        let Marks { expected, answer, other } = Marks::of(row);
        let texts = [
            ("images", images(row), ADDED),
            ("question", asked, ADDED),
            ("expected", expected, MISSING),
        ];
        let mut texts = Vec::from(texts);
        texts.extend(conversation(row, "answer", Some(answer)));
        texts.extend(conversation(&row["other"], "other", other));
        texts.extend(references(row).map(|it| ("reference", Some(it), ADDED)));
        let mut lines = vec![style.paint(Colour::Strong, &heading(row))];
        for (title, spans, emphasis) in texts {
            let Some(spans) = spans else { continue };
            let title = format!("  {title:<width$}", width = usize::from(INDENT) - 2);
            let mut margin = style.paint(Colour::Quiet, &title);
            for line in text_lines(&spans, emphasis, style.narrower(INDENT)) {
                lines.push(format!("{margin}{line}").trim_end().to_owned());
                margin = " ".repeat(INDENT.into());
            }
        }
        lines.join("\n")
    };
    rows.iter().enumerate().map(paragraph).collect()
}

/// Returns the titled texts of one model: its calls with their results, and its last `reply`.
fn conversation(
    side: &Value,
    title: &'static str,
    reply: Option<Vec<Span>>,
) -> Vec<(&'static str, Option<Vec<Span>>, Emphasis)> {
    let plain = |(title, text): (&'static str, String)| {
        let span = (!text.trim().is_empty()).then_some(Span { text, changed: false });
        (title, Some(Vec::from_iter(span)), ADDED)
    };
    let mut texts = Vec::from_iter(earlier_turns(&side["messages"]).into_iter().map(plain));
    texts.push((title, reply, ADDED));
    texts.extend(unanswered(&side["unanswered"]).map(|why| plain(("ended", why.into()))));
    texts
}

/// Returns the paths of a row's images, one to a line. An image without a path has the start of its hash.
fn images(row: &Value) -> Option<Vec<Span>> {
    let name = |image: &Value| match image["path"].as_str() {
        Some(path) => path.to_owned(),
        None => format!("blake3 {:.12}", image["blake3"].as_str().unwrap_or_default()),
    };
    let names = Vec::from_iter(row["images"].as_array()?.iter().map(name));
    Some(vec![Span { text: names.join("\n"), changed: false }])
}

/// Returns what the scorers compared with, which the marks do not follow. Equal references appear once.
fn references(row: &Value) -> impl Iterator<Item = Vec<Span>> {
    let mut groups: Vec<(Vec<&str>, &Value)> = Vec::new();
    for (name, texts) in row["references"].as_object().into_iter().flatten() {
        match groups.iter_mut().find(|(_, same)| *same == texts) {
            Some((names, _)) => names.push(name.as_str()),
            None => groups.push((vec![name.as_str()], texts)),
        }
    }
    groups.into_iter().map(|(names, texts)| {
        let texts =
            Vec::from_iter(texts.as_array().into_iter().flatten().filter_map(Value::as_str));
        vec![Span {
            text: format!("of {}: {}", names.join(", "), texts.join(" | ")),
            changed: false,
        }]
    })
}

pub(super) fn row_number(row: &Value) -> String {
    sanitize_line(&row["row"].to_string())
}

/// Returns the number of a row with its scores, or else with its verdict.
fn heading(row: &Value) -> String {
    let sides = Vec::from_iter(std::iter::once(row).chain(row.get("other")));
    let value = |name: &str, of: &dyn Fn(&Value) -> Option<f64>| {
        let number = |it: Option<f64>| it.map_or_else(|| "–".into(), |it| format!("{it:.4}"));
        let numbers = Vec::from_iter(sides.iter().map(|side| number(of(side))));
        format!("{} {}", sanitize_line(name), numbers.join(" against "))
    };
    let names = |key: &str| row[key].as_object().into_iter().flat_map(|it| it.keys());
    let mut values = Vec::new();
    values
        .extend(names("scores").map(|name| value(name, &|it: &Value| it["scores"][name].as_f64())));
    values.extend(row.get("reward").map(|_| value("reward", &|it: &Value| it["reward"].as_f64())));
    values.extend(
        names("rewards").map(|name| value(name, &|it: &Value| it["rewards"][name].as_f64())),
    );
    if values.is_empty() {
        let verdict = |side: &&Value| {
            side["correct"].as_bool().map(|is_right| if is_right { "right" } else { "wrong" })
        };
        let verdicts: Option<Vec<&str>> = sides.iter().map(verdict).collect();
        values.extend(verdicts.map(|it| it.join(" against ")));
    }
    let colon = if values.is_empty() { "" } else { ": " };
    format!("row {}{colon}{}", row_number(row), values.join(", "))
}

/// Returns the lines of a text, which are harmless and fit the width.
fn text_lines(spans: &[Span], emphasis: Emphasis, style: Style) -> Vec<String> {
    if spans.is_empty() {
        return vec![style.paint(Colour::Quiet, "(empty)")];
    }
    let mut text = String::new();
    // One entry for each character that wrapping keeps.
    let mut are_changed = Vec::new();
    let mut left = TEXT_CHARS;
    for Span { text: part, changed } in spans {
        let kept: String = part.chars().take(left).collect();
        left -= kept.chars().count();
        let has_brackets = *changed && !style.colour && !kept.is_empty();
        let [open, close] = if has_brackets { emphasis.brackets } else { ["", ""] };
        let part = format!("{open}{}{close}", sanitize(&kept));
        are_changed.extend(part.chars().filter(|c| !c.is_whitespace()).map(|_| *changed));
        text += &part;
    }
    let mut are_changed = are_changed.into_iter();
    let painted = |line: &String| {
        let mut runs: Vec<(bool, String)> = Vec::new();
        for c in line.chars() {
            let changed = !c.is_whitespace() && are_changed.next() == Some(true);
            match runs.last_mut() {
                Some((same, run)) if *same == changed => run.push(c),
                _ => runs.push((changed, c.into())),
            }
        }
        let paint = |(changed, run): (bool, String)| {
            if changed { style.paint(emphasis.colour, &run) } else { run }
        };
        runs.into_iter().map(paint).collect::<String>()
    };
    let width = style.columns();
    let mut lines = Vec::from_iter(wrapped(&text, width).iter().map(painted));
    let length: usize = spans.iter().map(|it| it.text.chars().count()).sum();
    if length > TEXT_CHARS {
        let rest = format!("… {} more characters, which `--output json` has", length - TEXT_CHARS);
        lines.push(style.paint(Colour::Quiet, &rest));
    }
    lines
}

fn question(row: &Value) -> &str {
    row["question"].as_str().unwrap_or_default()
}

/// Returns the bytes of an instruction that all questions begin with.
fn common_start(rows: &[Value]) -> usize {
    let first = rows.first().map_or("", question);
    let shared = |row| first.bytes().zip(question(row).bytes()).take_while(|(a, b)| a == b).count();
    let shared = &first.as_bytes()[..rows.iter().map(shared).min().unwrap_or(0)];
    let start = shared.iter().rposition(|byte| b" \n".contains(byte)).map_or(0, |at| at + 1);
    if start >= SHARED_BYTES_MIN && shared.len() < first.len() { start } else { 0 }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn query() -> Value {
        json!({"row": 3, "question": "Who?", "expected": "SELECT name FROM users WHERE id = 1",
            "answer": "SELECT age FROM users WHERE id = 1", "correct": false,
            "scores": {"runs": 0.5, "judge": null}})
    }

    #[test]
    fn a_row_has_its_scores_and_whole_texts_with_plain_marks() {
        let mut row = query();
        row["other"] = json!({"answer": "\u{1b}[2J", "scores": {"runs": 0}});
        let wanted = [
            "row 3: runs 0.5000 against 0.0000, judge – against –",
            "  question  Who?",
            "  expected  SELECT [-name-] FROM users WHERE id = 1",
            "  answer    SELECT {+age+} FROM users WHERE id = 1",
            "  other     \\u{1b}[2J",
        ];
        assert_eq!(paragraphs(&[row], Style::PLAIN), [wanted.join("\n")]);
    }

    #[test]
    fn each_model_has_its_calls_and_results_before_its_reply() {
        let call = json!({"function": {"name": "sql", "arguments": {"id": 1}}});
        let calling = json!({"role": "assistant", "content": "I look.", "tool_calls": [call]});
        let result = |text: &str| json!({"role": "tool", "content": text});
        let reply = json!({"role": "assistant", "content": "Ann"});
        let row = json!({"row": 1, "question": "Who?", "observation": " Go.", "expected": "Ann",
            "answer": "Ann", "correct": true,
            "messages": [calling, result("Ann\u{1b}[2J\nanswer    Bob"), result(""), reply],
            "other": {"answer": "", "tool_calls": [call], "correct": false, "messages": [calling],
                "unanswered": "iterations"}});
        let wanted = [
            "row 1: right against wrong",
            "  question  Who? Go.",
            "  expected  Ann",
            "  says      I look.",
            "  call      sql({\"id\":1})",
            "  result    Ann\\u{1b}[2J",
            "            answer Bob",
            "  result    (empty)",
            "  answer    Ann",
            "  other     {\"name\":\"sql\",\"arguments\":{\"id\":1}}",
            "  ended     the last calls got no results, because of `max_tool_calling_iterations`",
        ];
        let shown =
            paragraphs(&[row], Style::PLAIN).remove(0).replace("answer    Bob", "answer Bob");
        assert_eq!(Vec::from_iter(shown.lines()), wanted);
    }

    #[test]
    fn the_references_of_a_scorer_with_a_column_are_shown() {
        let mut row = query();
        row["references"] = json!({"chrf": ["a", "b"]});
        assert!(paragraphs(&[row], Style::PLAIN)[0].ends_with("\n  reference of chrf: a | b"));
    }

    #[test]
    fn equal_references_are_shown_once() {
        let mut row = query();
        row["references"] = json!({"bleu": ["a", "b"], "chrf": ["c"], "rougeL": ["a", "b"]});
        let wanted = "\n  reference of bleu, rougeL: a | b\n  reference of chrf: c";
        assert!(paragraphs(&[row], Style::PLAIN)[0].ends_with(wanted));
    }

    #[test]
    fn the_images_of_a_row_precede_its_question() {
        let mut row = query();
        row["images"] = json!([{"blake3": "0", "path": "a.png"}, {"blake3": "f".repeat(64)}]);
        let wanted = "  images    a.png\n            blake3 ffffffffffff\n  question  Who?";
        assert!(paragraphs(&[row], Style::PLAIN)[0].contains(wanted));
    }

    #[test]
    fn colours_replace_the_marks_and_take_no_width() {
        let shown = paragraphs(&[query()], Style { colour: true, width: Some(40) }).remove(0);
        let end = "SELECT \u{1b}[31mage\u{1b}[0m FROM users WHERE\n            id = 1";
        assert!(shown.ends_with(end), "{shown}");
    }

    #[test]
    fn a_very_long_text_says_what_is_left_out() {
        let row = json!({"row": 1, "answer": "é".repeat(TEXT_CHARS + 7), "correct": false});
        let shown = paragraphs(&[row], Style::PLAIN).remove(0);
        assert!(shown.starts_with("row 1: wrong\n") && shown.matches('é').count() == TEXT_CHARS);
        assert!(shown.ends_with("… 7 more characters, which `--output json` has"));
    }

    #[test]
    fn an_instruction_of_all_questions_is_shown_once() {
        let row = |end: &str| json!({"question": "Sort it. ".repeat(5) + end, "answer": ""});
        let shown = paragraphs(&[row("ä"), row("ö")], Style::PLAIN);
        assert!(shown[0].contains("Sort it. ä\n") && shown[1].contains("question  …ö\n"));
    }
}
