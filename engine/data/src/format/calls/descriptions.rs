//! System prompts that list tools and prescribe a notation, as in the data sets of Hermes, ToolACE and glaive. The
//! model's template writes both itself, so they leave the prompt. All other instructions stay.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::schemas::name_of;
use super::texts::{Notation, after_gap};
use crate::chat::template::CallSyntax;
use crate::literal::split_literal;

const LIST: [&str; 2] = ["<tools>", "</tools>"];
const TOOLACE_LIST: &str = "Here is a list of functions in JSON format that you can invoke";
const GLAIVE_LIST: &str = " with access to the following functions. Use them if required -";
/// Words before the schema of all calls, in some rows of Hermes.
const CALL_SCHEMAS: [&str; 2] = [
    "Use the following pydantic model json schema for each tool call you will make:",
    "For each function call return a JSON object, with the following pydantic model json schema for each:",
];

/// The published sentences that introduce the list or prescribe the tags, and the pattern of a call after them.
static ABOUT_TAGS: LazyLock<Regex> = LazyLock::new(|| {
    sentences(&[
        r#"(?:Example:(?:\s|\\n)*)?<tool_call>(?:\s|\\n)*\{[^\n]*?(?:<args-|<function-name>|tool_call\}|"function name")[^\n]*?\s*</tool_call>"#,
        r"(?:You are provided with function signatures|For each function call,? return)[^.:\n]*[.:]?",
        r"(?:Each function call|Function calls) should be enclosed within <tool_call>[^.:\n]*[.:]?",
        r"After calling & executing the functions, you will be provided[^.:\n]*[.:]?",
        r"You may call one or more functions to assist with the user query\.|(?m:^# Tools$)",
        r"(?:Here are the available tools|You can call these functions|To call one, answer with):",
        r"The result comes in <tool_response> tags\.",
    ])
});
/// Sentences that prescribe ToolACE's notation.
static ABOUT_LISTS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&[
        r"(?:You should only return the function call|Should you decide to return|NO other text MUST)[^.\n]*\.?",
        r"[^.\n]*in the format of \[func[^\]\n]*\]\.?",
    ])
});
/// Parts of the pattern of a call in some other notation.
static OTHER_NOTATION: LazyLock<Regex> =
    LazyLock::new(|| pattern(&[r"\{", "Action:", "<function", "<invoke", r"\[func"]));
static GAPS: LazyLock<Regex> = LazyLock::new(|| pattern(&[r"[ ]*\n(?:[ ]*\n)+"]));

fn pattern(alternatives: &[&str]) -> Regex {
    Regex::new(&alternatives.join("|")).expect("the pattern is valid")
}

/// Returns the pattern of any of `sentences`, with the space after it.
fn sentences(sentences: &[&str]) -> Regex {
    pattern(&[&format!("(?:{}) ?", sentences.join("|"))])
}

/// A system prompt in its parts.
pub(super) struct Description {
    pub(super) schemas: Vec<Value>,
    pub(super) notation: Notation,
    /// All that is not about the list or the notation.
    pub(super) rest: String,
}

/// Takes a system prompt apart; `None` if it lists no tools in a known way. A list that cannot be read leaves
/// the prompt only if the row `has_tools` in their column too.
pub(super) fn split(system: &str, has_tools: bool) -> Option<Description> {
    of_hermes(system, has_tools).or_else(|| of_toolace(system)).or_else(|| of_glaive(system))
}

fn of_hermes(system: &str, has_tools: bool) -> Option<Description> {
    // A sentence before the list may name its tags too.
    let mut starts = system.match_indices(LIST[0]).map(|(at, _)| system.split_at(at));
    let (before, list) =
        starts.find(|(_, list)| after_gap(&list[LIST[0].len()..]).starts_with(['[', '{']))?;
    let (list, after) = list[LIST[0].len()..].split_once(LIST[1])?;
    let (schemas, unread) = schemas_at(list);
    if !has_tools && (schemas.is_empty() || !unread.is_empty()) {
        return Some(Description {
            schemas: Vec::new(),
            notation: Notation::Unlisted,
            rest: system.into(),
        });
    }
    let has_other_notation = !system.contains(CallSyntax::Json.pair()[0])
        && [before, after].iter().any(|it| OTHER_NOTATION.is_match(it));
    if has_other_notation || !has_tools && !schemas.iter().all(|it| name_of(it).is_string()) {
        return None;
    }
    let after = match CALL_SCHEMAS.iter().find_map(|words| after.split_once(words)) {
        Some((first, schema)) => [first, split_literal(schema).map_or(schema, |it| it.1)].concat(),
        None => after.to_owned(),
    };
    let rest = without(&ABOUT_TAGS, before, &after);
    Some(Description { schemas, notation: Notation::Tags, rest })
}

fn of_toolace(system: &str) -> Option<Description> {
    let (before, list) = system.split_once(TOOLACE_LIST)?;
    let (schemas, after) = schemas_at(list.trim_start_matches([':', '.']));
    let rest = without(&ABOUT_LISTS, before, after.trim_start_matches('.'));
    let is_known = !schemas.is_empty() && system.contains("in the format of [func");
    is_known.then_some(Description { schemas, notation: Notation::PythonList, rest })
}

fn of_glaive(system: &str) -> Option<Description> {
    let (before, list) = system.split_once(GLAIVE_LIST)?;
    let (schemas, after) = schemas_at(list);
    let rest = format!("{before}.\n{after}").trim().to_owned();
    (!schemas.is_empty()).then_some(Description { schemas, notation: Notation::Glaive, rest })
}

/// Reads the schemas and lists of schemas at the start of a text, and returns the text after them.
fn schemas_at(mut text: &str) -> (Vec<Value>, &str) {
    let mut schemas = Vec::new();
    loop {
        text = after_gap(after_gap(text).trim_start_matches(','));
        match split_literal(text) {
            Some((Value::Array(all), rest)) if all.iter().all(Value::is_object) => {
                schemas.extend(all);
                text = rest;
            }
            Some((one @ Value::Object(_), rest)) => {
                schemas.push(one);
                text = rest;
            }
            _ => return (schemas, text),
        }
    }
}

/// Joins the texts `before` and `after` a list, without what `about_notation` finds.
fn without(about_notation: &Regex, before: &str, after: &str) -> String {
    let [before, after] = [before, after].map(|text| about_notation.replace_all(text, ""));
    let joined = format!("{}\n{}", before.trim_end(), after_gap(&after));
    GAPS.replace_all(joined.trim(), "\n\n").into_owned()
}
