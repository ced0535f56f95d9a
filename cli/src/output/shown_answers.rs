//! Answers of a result beside those of its base. All their texts are untrusted.

use fleetune_shared::result_check::{ResultCheck, ShownAnswer};

use super::{Colour, Style, sanitize_line, shortened};

/// Width of the column that says whose text a line has.
const LABEL_COLUMNS: usize = 11;

/// Returns a heading and one line for each text; `None` if the check has no answers.
pub(crate) fn shown_answers(check: &ResultCheck, style: Style) -> Option<String> {
    let width = usize::from(style.width.unwrap_or(100)).max(2 * LABEL_COLUMNS) - LABEL_COLUMNS;
    let mut lines = vec![style.paint(Colour::Strong, "SAMPLE ANSWERS")];
    for ShownAnswer { prompt, expected, base, answer } in &check.answers {
        // The question is at the end of a prompt.
        let prompt = sanitize_line(prompt.trim());
        let prompt = match prompt.char_indices().nth_back(width) {
            Some((at, _)) if at > 0 => format!("…{}", &prompt[at..]),
            _ => prompt,
        };
        lines.push(format!("▸ {}", style.paint(Colour::Active, &prompt)));
        let texts =
            [("expected", expected.as_ref()), ("base", base.as_ref()), ("result", Some(answer))];
        for (label, text) in texts {
            let text = match text.map(|it| it.trim()) {
                None => continue,
                Some("") => style.paint(Colour::Quiet, "(empty)"),
                Some(text) => shortened(&sanitize_line(text), width),
            };
            let label = format!("{:LABEL_COLUMNS$}", format!("  {label}"));
            lines.push(style.paint(Colour::Quiet, &label) + &text);
        }
    }
    (!check.answers.is_empty()).then(|| lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_has_one_line_without_control_characters() {
        let answer = ShownAnswer {
            prompt: "Is it?".into(),
            expected: None,
            base: Some(String::new()),
            answer: "Yes\n\u{1b}[2J".into(),
        };
        let check = ResultCheck { answers: vec![answer], ..ResultCheck::default() };
        let text = shown_answers(&check, Style::PLAIN).unwrap();
        assert!(text.starts_with("SAMPLE ANSWERS\n▸ Is it?\n  base     (empty)\n  result   Yes"));
        assert!(text.lines().count() == 4 && !text.contains('\u{1b}'), "{text}");
        assert_eq!(shown_answers(&ResultCheck::default(), Style::PLAIN), None);
    }
}
