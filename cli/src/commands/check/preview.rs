//! `fleetune train --preview`: rows as the model sees them.

use std::path::PathBuf;

use fleetune_data::sets::preview::preview_with_tools;
use fleetune_data::{Preview, RowPreview, Segment};
use fleetune_model::spec_of;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::{Device, Recipe};
use fleetune_train::trained_prompts::TrainedPrompts;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::context::Context;
use crate::output::{Colour, Mode, Show, Style, sanitize, sanitize_line, to_json};
use crate::recipe::{ResolvedRecipe, start_tools};

/// Shows the first rows and marks the text that is trained on.
pub(crate) fn preview(
    planned: &ResolvedRecipe,
    rows: usize,
    context: &Context,
) -> Result<(), Failure> {
    let order = planned.order(PathBuf::new(), Device::Cpu)?;
    let toolbox = start_tools(order.recipe.tools(), &planned.folder, &context.output)?;
    let schemas = toolbox.as_ref().map_or(&[][..], |it| &it.description().schemas);
    let learned = TrainedPrompts::before_validation(&order, &order.recipe)?;
    let preview =
        preview_with_tools(&order, &spec_of(&order.model)?, rows as u64, schemas, &learned)?;
    if context.output.mode == Mode::Json {
        // The result on stdout is a list of rows, so notes go to stderr.
        preview.notes.iter().for_each(|note| context.output.note(&sanitize_line(note)));
    }
    context.output.show(&Shown::new(preview, &order.recipe))
}

/// Rows with the text that is trained on marked.
pub(crate) struct Shown {
    pub(crate) preview: Preview,
    /// Whether rows may be packed. Otherwise two rows in a sequence are the sides of a pair.
    pub(crate) may_pack: bool,
}

impl Shown {
    pub(crate) fn new(preview: Preview, recipe: &Recipe) -> Self {
        Self { preview, may_pack: recipe.data.packing.0.is_some() }
    }

    /// Returns every row with its name, such as `row 3` or `pair 2, chosen`, and the number of its
    /// sequence. Numbers count from 1.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (String, usize, &RowPreview)> {
        let mut all = Vec::new();
        for (sequence, rows) in (1_usize..).zip(&self.preview.sequences) {
            for (side, row) in rows.iter().enumerate() {
                let name = if rows.len() == 2 && !self.may_pack {
                    format!("pair {sequence}, {}", ["chosen", "rejected"][side])
                } else {
                    format!("row {}", all.len() + 1)
                };
                all.push((name, sequence, row));
            }
        }
        all.into_iter()
    }

    pub(super) fn json_rows(&self) -> Vec<RowJson> {
        let segment =
            |it: &Segment| SegmentJson { text: it.text.clone(), supervised: it.supervised };
        let row = |(_, sequence, row): (String, usize, &RowPreview)| RowJson {
            sequence,
            tokens: row.tokens,
            supervised_tokens: row.supervised,
            segments: row.segments.iter().map(segment).collect(),
        };
        self.rows().map(row).collect()
    }

    /// Returns whether there are rows and none has a label.
    fn are_prompts(&self) -> bool {
        !self.preview.sequences.is_empty() && self.rows().all(|(.., row)| row.supervised == 0)
    }

    fn packed(&self) -> bool {
        self.may_pack && self.preview.sequences.iter().any(|rows| rows.len() > 1)
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RowJson {
    /// `sequence`, `tokens`, `supervised_tokens`: Each sequence of the previewed rows, with its
    /// tokens and those that are trained on.
    sequence: usize,
    tokens: usize,
    supervised_tokens: usize,
    segments: Vec<SegmentJson>,
}

#[derive(Serialize, JsonSchema)]
struct SegmentJson {
    /// `text`, `supervised`: Its text in pieces, and whether each is trained on.
    text: String,
    supervised: bool,
}

impl Show for Shown {
    fn table(&self, style: Style) -> String {
        let are_prompts = self.are_prompts();
        let row = |(name, sequence, row): (String, usize, &RowPreview)| {
            let place =
                if self.packed() { format!(" in sequence {sequence}") } else { String::new() };
            let learned =
                if are_prompts { String::new() } else { format!(", {} learned", row.supervised) };
            let title = format!("{name}{place}: {} tokens{learned}", row.tokens);
            let segment = |s: &Segment| match (s.supervised, style.colour) {
                (true, true) => style.paint(Colour::Good, &sanitize(&s.text)),
                (true, false) => format!("⟦{}⟧", sanitize(&s.text)),
                (false, _) => style.paint(Colour::Quiet, &sanitize(&s.text)),
            };
            let text: String = row.segments.iter().map(segment).collect();
            format!("{}\n{}", style.paint(Colour::Strong, &title), text.trim_end())
        };
        let rows: Vec<String> = self.rows().map(row).collect();
        let legend = match (are_prompts, style.colour) {
            (true, _) => "the model's answers follow these prompts",
            (false, true) => "supervised tokens are green",
            (false, false) => "⟦learned text⟧",
        };
        let notes = self.preview.notes.iter().map(|note| sanitize(note));
        let shown = (!rows.is_empty())
            .then(|| format!("{}\n\n{}", rows.join("\n\n"), style.paint(Colour::Quiet, legend)));
        Vec::from_iter(shown.into_iter().chain(notes)).join("\n")
    }

    fn json(&self) -> Value {
        to_json(&self.json_rows())
    }

    fn quiet(&self) -> String {
        self.rows().map(|(.., row)| row.supervised.to_string()).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sides_of_a_pair_are_named_and_packed_rows_are_numbered() {
        let row = RowPreview { tokens: 2, supervised: 1, segments: Vec::new() };
        for (may_pack, expected) in [
            (false, ["pair 1, chosen", "pair 1, rejected"]),
            (true, ["row 1 in sequence 1", "row 2 in sequence 1"]),
        ] {
            let preview = Preview { sequences: vec![vec![row.clone(); 2]], notes: Vec::new() };
            let table = Shown { preview, may_pack }.table(Style { colour: false, width: None });
            let titles = table.lines().filter_map(|it| it.strip_suffix(": 2 tokens, 1 learned"));
            assert_eq!(Vec::from_iter(titles), expected);
        }
    }
}
