//! Answers to the same prompts before and after training, side by side.

use serde_json::{Value, json};

use super::text::wrapped;
use super::{Colour, Show, Style, sanitize};

/// One prompt and its two answers.
pub(crate) struct Answer {
    pub(crate) prompt: String,
    pub(crate) before: String,
    pub(crate) after: String,
}

pub(crate) struct Answers(pub(crate) Vec<Answer>);

impl Show for Answers {
    fn table(&self, style: Style) -> String {
        let width = usize::from(style.width.unwrap_or(100).clamp(60, 120));
        // Leaves space for an indent of two columns.
        let column = (width - 5) / 2;
        let mut lines = Vec::new();
        let mut side_by_side = |left: &str, right: &str, colours: (Colour, Colour)| {
            let (left, right) = (wrapped(left, column), wrapped(right, column));
            for i in 0..left.len().max(right.len()) {
                let at = |side: &[String]| side.get(i).cloned().unwrap_or_default();
                let (l, r) = (at(&left), at(&right));
                let gap = " ".repeat(column.saturating_sub(l.chars().count()));
                let line =
                    format!("{}{gap} │ {}", style.paint(colours.0, &l), style.paint(colours.1, &r));
                lines.push(line.trim_end().to_owned());
            }
        };
        side_by_side("BEFORE", "AFTER", (Colour::Quiet, Colour::Quiet));
        for answer in &self.0 {
            side_by_side("", "", (Colour::Quiet, Colour::Quiet));
            let prompt = format!("▸ {}", sanitize(&answer.prompt));
            side_by_side(&prompt, &prompt, (Colour::Strong, Colour::Strong));
            let (before, after) = (sanitize(&answer.before), sanitize(&answer.after));
            side_by_side(before.trim(), after.trim(), (Colour::Waiting, Colour::Good));
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let one = |a: &Answer| json!({"prompt": a.prompt, "before": a.before, "after": a.after});
        self.0.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|a| a.after.trim().replace('\n', " ")).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_shown_in_wrapped_columns() {
        let answers = Answers(vec![Answer {
            prompt: "Who?".into(),
            before: "dunno dunno dunno dunno dunno dunno dunno dunno dunno".into(),
            after: "Fleetune.".into(),
        }]);
        insta::assert_snapshot!(answers.table(Style { colour: false, width: Some(60) }));
    }
}
