//! Stop strings and tool calls in text that arrives in any parts.

use fleetune_serve::{Parsed, StopMatcher, ToolCall, ToolCallParser};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::json;

/// Divides a text into parts with these numbers of characters, in turn.
pub(crate) fn divide(text: &str, lengths: &[usize]) -> Vec<String> {
    let mut letters = text.chars();
    let parts =
        lengths.iter().cycle().map(|length| letters.by_ref().take(*length).collect::<String>());
    parts.take_while(|part| !part.is_empty()).collect()
}

fn parse(text: &str, lengths: &[usize]) -> Parsed {
    let mut parser = ToolCallParser::new(["f".to_owned(), "g".to_owned()].into());
    let mut results: Vec<Parsed> = divide(text, lengths).iter().map(|it| parser.push(it)).collect();
    results.push(parser.finish());
    let content = results.iter().map(|parsed| parsed.content.as_str()).collect();
    Parsed { content, calls: results.into_iter().flat_map(|parsed| parsed.calls).collect() }
}

const CALL: &str = r#"{"name": "f", "arguments": {"a": 1}}"#;
const FRAGMENTS: [&str; 16] = [
    "<tool_call>",
    "<tool_call>",
    "</tool_call>",
    "</tool_call>",
    CALL,
    CALL,
    "<tool",
    "</",
    " ",
    "\n",
    "é",
    "{",
    "[",
    "]",
    "\"",
    ";",
];

#[test]
fn calls_of_known_functions_are_found_and_the_rest_stays_text() {
    let bare = r#"{"name": "g", "parameters": {}}"#;
    for (text, content, names) in [
        (format!("Let me see.\n<tool_call>\n{CALL}\n</tool_call>\n"), Some("Let me see."), "f"),
        (format!("<tool_call>[{CALL}, {bare}]</tool_call> Done."), Some(" Done."), "fg"),
        (format!("<tool_call>{CALL}"), Some(""), "f"),
        (format!(" {bare}; {CALL}\n"), Some(""), "gf"),
        (r#"<tool_call>{"name": "f", "arguments": "{}"}</tool_call>"#.into(), Some(""), "f"),
        (format!("Write {bare}"), None, ""),
        (r#"{"name": "Ann", "parameters": {}}"#.into(), None, ""),
        (r#"<tool_call>{"name": "f", "arguments": 3}</tool_call>"#.into(), None, ""),
        (r#"<tool_call>{"name": "f", "argu"#.into(), None, ""),
    ] {
        let parsed = parse(&text, &[3]);
        assert_eq!(parsed.content, content.unwrap_or(&text));
        assert_eq!(
            parsed.calls.iter().map(|call| call.name.as_str()).collect::<String>(),
            names,
            "{text}"
        );
    }
    let mut parser = ToolCallParser::new(["f".to_owned()].into());
    assert_eq!(parser.push("It is 3 <to").content, "It is 3");
    assert_eq!(parser.push("p").content, " <top");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(35), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn text_ends_before_the_stop_string_that_ends_first(
        text in "[abé]{0,24}",
        stops in vec("[abé]{0,4}", 0..4),
        lengths in vec(1..6usize, 1..4),
    ) {
        let ends = stops.iter().filter(|stop| !stop.is_empty());
        let first = ends.filter_map(|stop| text.find(stop).map(|at| (at + stop.len(), at))).min();
        let expected = first.map_or((&*text, None), |(end, at)| (&text[..at], Some(&text[at..end])));
        let mut matcher = StopMatcher::new(stops.clone().into());
        let (mut given, mut shown, mut found) = (String::new(), String::new(), None);
        for part in divide(&text, &lengths) {
            let (text, stop) = matcher.push(&part);
            given += &part;
            shown += &text;
            found = stop.map(str::to_owned);
            if found.is_some() {
                break;
            }
            let held = &given[shown.len()..];
            prop_assert!(held.is_empty() || stops.iter().any(|stop| stop.starts_with(held)));
        }
        shown += &matcher.finish();
        prop_assert_eq!((&*shown, found.as_deref()), expected);
    }

    #[test]
    fn calls_do_not_depend_on_the_parts_and_other_text_is_kept(
        fragments in vec(select(&FRAGMENTS[..]), 0..10),
        lengths in vec(1..15usize, 1..4),
    ) {
        let text = fragments.concat();
        let parsed = parse(&text, &lengths);
        prop_assert_eq!(&parsed, &parse(&text, &[usize::MAX]));
        prop_assert!(!parsed.calls.is_empty() || parsed.content == text);
    }

    #[test]
    fn written_calls_are_read_back(
        arguments in vec(vec(select(&FRAGMENTS[..]), 0..4), 1..4),
        lengths in vec(1..15usize, 1..4),
    ) {
        let arguments: Vec<_> = arguments.iter().map(|it| json!({"text": it.concat()})).collect();
        let calls: Vec<_> = arguments.iter().map(|it| ToolCall { name: "f".into(), arguments: it.to_string() }).collect();
        let written: Vec<_> = arguments.iter().map(|it| format!("{:#}", json!({"name": "f", "arguments": it}))).collect();
        let tagged = format!("<tool_call>{}</tool_call>", written.join("\n</tool_call>\n<tool_call>\n"));
        for text in [tagged, written.join("; ")] {
            prop_assert_eq!(parse(&text, &lengths), Parsed { content: String::new(), calls: calls.clone() });
        }
    }
}
