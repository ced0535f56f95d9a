//! The columns that rows can have, with their traits, and the spellings of their names.

use fleetune_spec::recipe::DataFormat::{
    self, Alpaca, Preference, PromptCompletion, Sharegpt, Text, Tokenized,
};
use serde_json::{Map, Value};

use self::Trait::{
    Adds, Answer, Asks, Grade, List, Lone, Messages, Optional, Prompt, Shows, System, Target,
    TaughtIds, Verdict,
};

/// Property of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trait {
    /// All columns that have it together show an example of this format.
    Shows(DataFormat),
    /// It alone shows a prompt of this format.
    Asks(DataFormat),
    /// It is a further cell of this format, and absent if all of them are empty.
    Adds(DataFormat),
    /// It belongs to no format of examples, and is absent if it is empty.
    Lone,
    /// It is always a list, so a text in it is parsed.
    List,
    /// It can contain messages.
    Messages,
    /// The prompt of a `prompt_template` takes its place.
    Prompt,
    /// It stays although `prompt_template` reads it.
    Answer,
    /// Training learns it, and a prompt leaves it out. The first that a row has counts.
    Target,
    /// It has the token ids of an answer.
    TaughtIds,
    /// It says whether a completion is desirable.
    Verdict,
    /// It is a system prompt, as Axolotl, LLaMA-Factory and the OpenOrca data set name it.
    System,
    /// It grades the answer to a question in an evaluation.
    Grade,
    /// A row can lack it although `dataset_columns` names it.
    Optional,
}

/// Columns that a row format or an evaluation reads.
pub(crate) const COLUMNS: [(&str, &[Trait]); 30] = [
    (
        "messages",
        &[Shows(DataFormat::Messages), Asks(DataFormat::Messages), Prompt, Messages, List],
    ),
    ("conversations", &[Shows(Sharegpt), Asks(Sharegpt), Prompt, Messages, List]),
    ("prompt", &[Shows(PromptCompletion), Asks(PromptCompletion), Prompt, Messages]),
    ("instruction", &[Shows(Alpaca), Asks(Alpaca), Prompt]),
    ("question", &[Asks(Alpaca), Lone, Prompt]),
    ("input", &[Adds(Alpaca), Prompt, Optional]),
    ("text", &[Shows(Text)]),
    ("chosen", &[Shows(Preference), Answer, Target, Messages]),
    ("rejected", &[Shows(Preference), Answer, Messages]),
    ("completion", &[Shows(PromptCompletion), Answer, Target, Messages]),
    ("output", &[Shows(Alpaca), Answer, Target]),
    ("label", &[Answer, Verdict]),
    ("kto_tag", &[Answer, Verdict]),
    ("answer", &[Lone, Answer, Grade]),
    ("choices", &[Grade]),
    ("pattern", &[Grade]),
    ("history", &[Messages, List, Optional]),
    ("system", &[System, Optional]),
    ("system_prompt", &[System]),
    ("tools", &[Optional]),
    ("chat_template_kwargs", &[]),
    ("prompt_ids", &[Asks(Tokenized), Prompt, List]),
    ("input_ids", &[Shows(Tokenized), Asks(Tokenized), Prompt, List]),
    ("chosen_ids", &[Prompt, List, TaughtIds]),
    ("rejected_ids", &[Prompt, List, TaughtIds]),
    ("completion_ids", &[Prompt, List, TaughtIds]),
    ("labels", &[List, Optional, TaughtIds]),
    ("attention_mask", &[List]),
    ("completion_mask", &[List]),
    ("assistant_masks", &[List]),
];

/// Usual names of a question and of its answer in data that has no known format.
pub(crate) const QUESTIONS: [&str; 6] =
    ["instruction", "question", "prompt", "query", "problem", "input"];
pub(crate) const ANSWERS: [&str; 6] =
    ["output", "answer", "response", "completion", "solution", "target"];
/// Words in the names of columns of classes.
const CLASSES: [&str; 8] =
    ["label", "labels", "class", "category", "target", "sentiment", "emotion", "intent"];
/// Last words of the names of ids and indices.
const IDS: [&str; 6] = ["id", "idx", "index", "uid", "uuid", "guid"];
/// Column whose items can each have a user's turn and its answer.
pub(crate) const EXCHANGES: &str = "texts";
/// Names that OpenAI gives `chosen` and `rejected`.
pub(crate) const OPENAI_OUTPUTS: [&str; 2] = ["preferred_output", "non_preferred_output"];
/// Columns that show no format, and that often have the prompt.
pub(crate) const USUAL_PROMPTS: [&str; 4] = ["problem", "query", "input", "task"];
/// Name of the column that gets the last answer of a conversation, and its name if that is taken.
pub(crate) const LAST_ANSWER: [&str; 2] = ["answer", "final_answer"];

impl Trait {
    /// Returns the columns that have it.
    pub(crate) fn columns(self) -> impl Iterator<Item = &'static str> + Clone {
        COLUMNS.iter().filter(move |(_, traits)| traits.contains(&self)).map(|(name, _)| *name)
    }

    /// Returns whether the column with this exact name has it.
    pub(crate) fn applies_to(self, column: &str) -> bool {
        self.columns().any(|name| name == column)
    }
}

/// Part of an example that a column holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExamplePart {
    /// The prompt, or a piece of it.
    Prompt,
    /// An answer, or the verdict on one.
    Answer,
    /// Messages or token ids with both.
    Whole,
}

impl ExamplePart {
    /// Returns the part that a column holds by its standard name, in any spelling.
    #[must_use]
    pub fn of_column(name: &str) -> Option<Self> {
        if OPENAI_OUTPUTS.iter().any(|known| is_spelling_of(name, known)) {
            return Some(Self::Answer);
        }
        let (_, traits) = COLUMNS.iter().find(|(known, _)| is_spelling_of(name, known))?;
        let has_any = |wanted: &[Trait]| wanted.iter().any(|it| traits.contains(it));
        if has_any(&[Answer, TaughtIds]) {
            Some(Self::Answer)
        } else if has_any(&[List]) && traits.iter().any(|it| matches!(it, Shows(_))) {
            Some(Self::Whole)
        } else {
            has_any(&[Prompt, System, Optional]).then_some(Self::Prompt)
        }
    }
}

/// Returns whether a name is that of a known column, in any letter case.
pub(crate) fn is_known_column(name: &str) -> bool {
    COLUMNS.iter().any(|(known, _)| is_spelling_of(name, known))
}

/// Returns whether a name is a usual one of a column of classes, such as `label` or `class_id`.
pub(crate) fn is_named_for_classes(name: &str) -> bool {
    let key = column_key(name);
    key.split('_').any(|word| CLASSES.contains(&word))
}

/// Returns whether a name is that of the ids or the indices of rows, such as `pair_ID`.
#[must_use]
pub fn is_id_column(name: &str) -> bool {
    let key = column_key(name);
    let is_id = key.rsplit('_').next().is_some_and(|word| IDS.contains(&word));
    let is_of_pandas = key == "unnamed:_0" || key.starts_with("__index_level_");
    (is_id && !is_named_for_classes(name)) || is_of_pandas
}

/// Returns the name that a row has for a column: `name` itself, or else another spelling of it.
pub(crate) fn written_name<'a>(row: &'a Map<String, Value>, name: &str) -> Option<&'a String> {
    let exact = row.get_key_value(name).map(|(key, _)| key);
    exact.or_else(|| row.keys().find(|key| is_spelling_of(key, name)))
}

/// Compares names without regard to letter case and to space around them. A space or a hyphen can
/// stand for an underscore.
pub(crate) fn is_spelling_of(found: &str, name: &str) -> bool {
    letters(found).eq(letters(name))
}

/// Returns the name that all spellings of a column share: in lower case, with underscores.
#[must_use]
pub fn column_key(name: &str) -> String {
    letters(name).collect()
}

/// Returns whether a name such as `word_count` or `wordCount` has one of some `words`, which spaces separate.
pub(crate) fn has_word(name: &str, words: &str) -> bool {
    let before = std::iter::once(' ').chain(name.chars());
    let gap = |(before, it): (char, char)| {
        (before.is_lowercase() && it.is_uppercase()).then_some('_').into_iter().chain([it])
    };
    let key = column_key(&String::from_iter(before.zip(name.chars()).flat_map(gap)));
    key.split('_').any(|word| words.split_whitespace().any(|it| it == word))
}

fn letters(name: &str) -> impl Iterator<Item = char> {
    let letters = name.trim().chars().flat_map(char::to_lowercase);
    letters.map(|c| if matches!(c, ' ' | '-') { '_' } else { c })
}

#[cfg(test)]
mod tests {
    use super::ExamplePart;

    #[test]
    fn standard_names_tell_the_part_of_an_example() {
        for (names, part) in [
            (
                "Output label kto-tag rejected labels chosen_ids preferred_output",
                Some(ExamplePart::Answer),
            ),
            ("messages conversations input_ids", Some(ExamplePart::Whole)),
            ("prompt question input prompt_ids system history tools", Some(ExamplePart::Prompt)),
            ("text choices attention_mask id", None),
        ] {
            for name in names.split(' ') {
                assert_eq!(ExamplePart::of_column(name), part, "{name}");
            }
        }
    }
}
