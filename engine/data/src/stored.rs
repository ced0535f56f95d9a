//! Rows as the releases read them, for runs that resume from their checkpoints.

use fleetune_spec::recipe::DataFormat;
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
}

/// Order in which a chat template gets the results of tools. It is no variant of [`RowRules`], which
/// is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResultOrder {
    /// The order of their calls, as in all new runs.
    #[default]
    ByCalls,
    /// The order of the row, as in release da1a9e7, unless the template takes one call at a time.
    AsGiven,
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
    /// Returns `false` for the first two releases. Both kept empty rows and empty answers,
    /// took names in their exact spelling only, and found messages in text only in CSV files.
    pub(crate) fn is_since_third(self) -> bool {
        matches!(self, Self::Current | Self::Third)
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
