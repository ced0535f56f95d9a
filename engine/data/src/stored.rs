//! Rows as the releases read them, for runs that resume from their checkpoints.

use fleetune_spec::recipe::{DataFormat, RecipeKeys};
use serde_json::{Map, Value};

/// Rules by which columns become prompts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowRules {
    /// The rules of all new runs.
    Current,
    /// The rules of release 7ebb097.
    Legacy,
    /// The rules of release 1ada988.
    Previous,
    /// The rules of release db33312.
    Third,
    /// The rules of the later releases up to 0.8.0, which the first edition of the defaults keeps.
    Fourth,
}

/// Order in which a chat template gets the results of tools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResultOrder {
    /// The order of their calls, as in all new runs.
    #[default]
    ByCalls,
    /// The order of the row, as in release da1a9e7, unless the template takes one call at a time.
    AsGiven,
}

/// Meaning of [`RowRules`] for the readers of rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowSettings {
    /// Rows with only blank cells are left out.
    pub(crate) skips_blank_rows: bool,
    /// The start of a CSV file decides its delimiter.
    pub(crate) detects_dialect: bool,
    /// The content of a table decides whether quotation marks enclose its cells.
    pub(crate) detects_quoting: bool,
    /// Parquet's null cells stay, and its JSON values are parsed.
    pub(crate) keeps_parquet_types: bool,
    /// Columns of images and COCO files are read.
    pub(crate) reads_images: bool,
    /// Names of columns and of the keys of messages count in any spelling.
    pub(crate) folds_names: bool,
    /// Messages are found in the text of any file, and empty answers are not trained.
    pub(crate) checks_cells: bool,
    /// Nested prompts, exchanges, flags of messages and generated rows are understood.
    pub(crate) reads_foreign_layouts: bool,
    /// The recipe's `chat_template_kwargs` are written into each row, and not given to the template.
    pub(crate) adds_template_arguments: bool,
    /// Tools, reasoning, floats and the first token of an answer are fitted to the chat template.
    pub(crate) fits_to_template: bool,
    /// `keep_end` shortens long text before it is tokenised, and keeps the answers of a pair whole.
    pub(crate) cuts_before_answers: bool,
    /// A prompt and its completion are tokenised as one text.
    pub(crate) joins_completions: bool,
    /// The files of a folder are those of its splits, and not the `former_sets` of its job.
    pub(crate) reads_splits: bool,
    /// `test_split_size` may hold out all rows of a prompt together.
    pub(crate) splits_by_prompts: bool,
    /// Flags of rows are followed, classes translated, questions of pairs found and all turns learned. Rows
    /// that would teach something else than they mean are left out or refused.
    pub(crate) mends_rows: bool,
    /// Calls, results and schemas are read from all their published spellings.
    pub(crate) reads_spellings_of_calls: bool,
    /// The token cache holds the rows.
    pub(crate) is_cached: bool,
}

/// Columns that were not read.
const UNREAD: [&str; 6] = [
    "assistant_masks",
    "chat_template_kwargs",
    "completion_mask",
    "history",
    "question",
    "system_prompt",
];

impl RowRules {
    /// Returns the rules and the order of each release that differ from today's, the newest first.
    #[must_use]
    pub fn of_releases() -> [(Self, ResultOrder); 4] {
        [Self::Current, Self::Third, Self::Previous, Self::Legacy]
            .map(|it| (it, ResultOrder::AsGiven))
    }

    /// Returns these rules, or those of the recipe's edition in place of today's.
    pub(crate) fn for_recipe(self, keys: &RecipeKeys) -> Self {
        if self == Self::Current && !keys.mends_rows() { Self::Fourth } else { self }
    }

    /// Returns what these rules mean for the readers of rows.
    pub(crate) fn settings(self) -> RowSettings {
        let is_since_fourth = matches!(self, Self::Current | Self::Fourth);
        let is_since_third = is_since_fourth || self == Self::Third;
        RowSettings {
            skips_blank_rows: is_since_third,
            detects_dialect: is_since_third,
            detects_quoting: is_since_fourth,
            keeps_parquet_types: is_since_third,
            reads_images: is_since_fourth,
            folds_names: is_since_third,
            checks_cells: is_since_third,
            reads_foreign_layouts: is_since_fourth,
            adds_template_arguments: !is_since_fourth,
            fits_to_template: is_since_fourth,
            cuts_before_answers: is_since_third,
            joins_completions: is_since_third,
            reads_splits: is_since_third,
            splits_by_prompts: is_since_fourth,
            mends_rows: self == Self::Current,
            reads_spellings_of_calls: self == Self::Current,
            is_cached: is_since_fourth,
        }
    }

    /// Edits a row so that the parser of `format` gives the prompt of these rules.
    pub(crate) fn apply(
        self,
        row: &mut Map<String, Value>,
        format: DataFormat,
        has_template: bool,
    ) {
        if self != Self::Legacy || format == DataFormat::Text {
            return;
        }
        let has = |name: &str| row.get(name).is_some_and(|value| !value.is_null());
        let has_turns =
            !has("prompt") && ["conversations", "messages", "instruction"].into_iter().any(has);
        let also_unread: &[&str] = match format {
            DataFormat::Alpaca => &["tools"],
            DataFormat::Sharegpt => &[],
            DataFormat::Preference | DataFormat::Kto if has_turns => &["output"],
            _ => &["output", "system"],
        };
        row.retain(|name, _| !UNREAD.iter().chain(also_unread).any(|unread| unread == name));
        // An empty line separated `instruction` and `input`.
        if let Some(Value::String(input)) = row.get_mut("input")
            && has_template
            && !input.is_empty()
        {
            input.insert(0, '\n');
        }
        // Tools kept their null keys, as they still do in JSON text.
        if let Some(tools @ Value::Array(_)) = row.get_mut("tools") {
            *tools = tools.to_string().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_format_keeps_the_columns_that_it_read() {
        let edited = |format, has_template, mut row: Value| {
            RowRules::Legacy.apply(row.as_object_mut().unwrap(), format, has_template);
            row
        };
        let row = json!({"instruction": "a", "input": "b", "system": "s", "history": []});
        let read = |input: &str| json!({"instruction": "a", "input": input, "system": "s"});
        assert_eq!(edited(DataFormat::Alpaca, true, row.clone()), read("\nb"));
        assert_eq!(edited(DataFormat::Alpaca, false, row.clone()), read("b"));
        assert_eq!(edited(DataFormat::Preference, true, row), read("\nb"));
        let row = json!({"prompt": [], "system": "s"});
        assert_eq!(edited(DataFormat::Preference, true, row), json!({"prompt": []}));
        let row = json!({"question": "the text column"});
        assert_eq!(edited(DataFormat::Text, true, row.clone()), row);
    }
}
