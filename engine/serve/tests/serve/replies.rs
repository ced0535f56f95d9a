//! Reasoning and calls in the markup of each family: what a template writes is read back, however it is divided.

use std::sync::{Arc, LazyLock};

use fleetune_data::{
    CallSyntax, ChatTemplate, Conversation, Markup, PromptEnd, ReasoningMarks, Tokenizer,
};
use fleetune_serve::{Function, Reply, ReplyParser, ReplyStart, ToolCall};
use fleetune_test_support::FamilyTemplate;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Map, Value, json};

use crate::parsers::divide;

fn parameters() -> Value {
    let properties = json!({
        "code": {"type": "string"},
        "days": {"type": "integer"},
        "more": {"type": "object"},
        "note": {"anyOf": [{"$ref": "#/$defs/text"}, {"type": "null"}]},
    });
    json!({"type": "object", "properties": properties, "$defs": {"text": {"type": "string"}}})
}

fn parse(markup: Markup, start: ReplyStart, parts: &[impl AsRef<str>]) -> Reply {
    let function =
        Function { name: "f".into(), parameters: parameters().as_object().unwrap().clone() };
    let mut parser = ReplyParser::new(markup, start, Arc::new([function]));
    let mut replies: Vec<_> = parts.iter().map(|part| parser.push(part.as_ref())).collect();
    replies.push(parser.finish());
    Reply {
        reasoning: replies.iter().map(|it| it.reasoning.as_str()).collect(),
        content: replies.iter().map(|it| it.content.as_str()).collect(),
        calls: replies.into_iter().flat_map(|it| it.calls).collect(),
    }
}

fn reply(reasoning: &str, content: &str, arguments: &[Value]) -> Reply {
    let calls = arguments.iter().map(|it| ToolCall { name: "f".into(), arguments: it.to_string() });
    Reply { reasoning: reasoning.into(), content: content.into(), calls: calls.collect() }
}

struct Family {
    name: String,
    tokenizer: Tokenizer,
    template: ChatTemplate,
}

/// Families that call tools.
static FAMILIES: LazyLock<Vec<Family>> = LazyLock::new(|| {
    let load = |family: FamilyTemplate| {
        let folder = tempfile::tempdir().unwrap();
        family.write_tokenizer(folder.path());
        let tokenizer = Tokenizer::load(folder.path()).unwrap();
        Family {
            name: family.name,
            template: ChatTemplate::of(&tokenizer).unwrap().unwrap(),
            tokenizer,
        }
    };
    let all = FamilyTemplate::published().into_iter().chain([FamilyTemplate::like_lfm2()]);
    all.filter(|family| family.name != "olmo3_think").map(load).collect()
});

impl Family {
    /// Returns the place at which the prompt ends, and what a model writes after it to give this reply.
    fn write(&self, reply: &Reply) -> (ReplyStart, String) {
        let mut answer = json!({"role": "assistant", "content": reply.content});
        let call = |it: &ToolCall| json!({"type": "function", "function": {"name": it.name, "arguments": it.arguments}});
        answer["tool_calls"] = reply.calls.iter().map(call).collect();
        answer["reasoning_content"] = Some(&*reply.reasoning).filter(|it| !it.is_empty()).into();
        let messages = [json!({"role": "user", "content": "Go."}), answer];
        let render = |thinks: bool| {
            [(1, PromptEnd::NewTurn), (2, PromptEnd::LastTurn)].map(|(count, end)| {
                let variables = Map::from_iter([("enable_thinking".into(), thinks.into())]);
                let conversation = Conversation::read(&messages[..count], &[], variables).unwrap();
                self.template.prompt_until(&conversation, &self.tokenizer, end).unwrap()
            })
        };
        // With some templates, a turn without reasoning follows only one of the two prompts.
        let mut modes = [true, false].into_iter().map(render);
        let [prompt, whole] =
            modes.find(|[prompt, whole]| whole.starts_with(prompt)).expect(&self.name);
        let mut ends = self.template.other_ends(&self.tokenizer);
        ends.extend(self.template.turn_end(&self.tokenizer));
        let written = &whole[prompt.len()..];
        let end = written.iter().position(|id| ends.contains(id)).expect(&self.name);
        let start =
            ReplyStart::of(self.template.markup(), &self.tokenizer.decode(&prompt).unwrap(), None);
        (start, self.tokenizer.decode(&written[..end]).unwrap())
    }
}

#[test]
fn written_turns_are_read_back_wherever_they_are_cut() {
    let first = json!({"code": "12", "days": 2, "more": {"a": [1.5, true, null, "é"], "b": {}}, "note": "true"});
    let second = json!({"code": " if a < b:\n  f(\"x\", '{')\n", "note": null});
    for family in &*FAMILIES {
        let markup = family.template.markup();
        let thought = if markup.reasoning.is_some() { "Is 1 < 2?\n\nYes." } else { "" };
        let mut replies = vec![
            reply("", "Plain <b>text</b>.", &[]),
            reply(thought, "It is [cold].", &[]),
            reply(thought, "", std::slice::from_ref(&first)),
            reply("", "", &[json!({})]),
        ];
        if markup.calls != CallSyntax::Harmony {
            replies.push(reply(thought, "I look.", &[second.clone(), first.clone()]));
        }
        for expected in replies {
            let (start, text) = family.write(&expected);
            for (at, _) in text.char_indices() {
                let parts: [&str; 2] = text.split_at(at).into();
                assert_eq!(parse(markup, start, &parts), expected, "{}: {parts:?}", family.name);
            }
        }
    }
}

#[test]
fn forms_that_only_models_write_are_read() {
    use CallSyntax::{Gemma, Harmony, Lfm, Mistral, Xml};
    let days = || reply("", "", &[json!({"days": 2})]);
    for (calls, text, expected) in [
        (
            Harmony,
            "<|channel|>commentary to=functions.f <|constrain|>json<|message|>{\"days\":2}",
            Some(days()),
        ),
        (
            Harmony,
            "<|channel|>commentary<|message|>I look.<|end|><|start|>assistant<|chan",
            Some(reply("", "I look.", &[])),
        ),
        (Harmony, "<|channel|>analysis to=python<|message|>1+1", Some(reply("", "1+1", &[]))),
        (Harmony, "No header.", None),
        (
            Lfm,
            r"<|tool_call_start|>[f(code='it\'s', more={'a': None})]<|tool_call_end|>",
            Some(reply("", "", &[json!({"code": "it's", "more": {"a": null}})])),
        ),
        (
            Lfm,
            r#"<|tool_call_start|>[{"name": "f", "arguments": {"days": 2}}]<|tool_call_end|>"#,
            Some(days()),
        ),
        (Lfm, "<|tool_call_start|>[f(2)]<|tool_call_end|>", None),
        (Xml, "<tool_call><function=f><parameter=days>2</parameter></function>", Some(days())),
        (Xml, "<tool_call><function=g></function></tool_call>", None),
        (Xml, "<tool_call><function=f><parameter=days>2", None),
        (Gemma, "<|tool_call>call:f{ days: 2 }<tool_call|>", Some(days())),
        (Gemma, &format!("<|tool_call>call:f{{more:{}}}<tool_call|>", "[".repeat(500)), None),
        (Mistral, r#"[TOOL_CALLS] [{"name": "f", "arguments": {"days": 2}}]"#, Some(days())),
        (Mistral, r#"[TOOL_CALLS][{"name": "g", "arguments": {}}]"#, None),
        (Mistral, "[TOOL_CALLS]g[ARGS]{}", None),
    ] {
        let parsed = parse(
            Markup { calls, ..Markup::default() },
            ReplyStart::Beginning,
            &divide(text, &[3]),
        );
        assert_eq!(parsed, expected.unwrap_or_else(|| reply("", text, &[])), "{text}");
    }
}

#[test]
fn the_prompt_decides_where_an_answer_starts() {
    let markup = Markup { reasoning: Some(ReasoningMarks::Think), ..Markup::default() };
    for (tail, continued, expected) in [
        ("assistant\n", None, reply("", "a</think> b", &[])),
        ("assistant\n<think>\n", None, reply("a", "b", &[])),
        ("so", Some("<think>so"), reply("a", "b", &[])),
        ("so", Some("<think></think>so"), reply("", "a</think> b", &[])),
    ] {
        assert_eq!(
            parse(markup, ReplyStart::of(markup, tail, continued), &["a</think> b"]),
            expected
        );
    }
    assert_eq!(
        parse(markup, ReplyStart::Beginning, &["<think>cut </th"]),
        reply("cut </th", "", &[])
    );
}

const PIECES: [&str; 14] = [
    "</tool_call>",
    "</function_calls>",
    "<tool_call|>",
    "[ARGS]",
    "\"",
    "'",
    "\\",
    "}",
    ")",
    ",",
    " ",
    "\n",
    "é",
    "1",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(36), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn any_text_is_an_argument(family in 0..FAMILIES.len(), code in vec(select(&PIECES[..]), 0..6), lengths in vec(1..15usize, 1..4)) {
        let (family, expected) = (&FAMILIES[family], reply("", "", &[json!({"code": code.concat(), "days": 1})]));
        let (start, text) = family.write(&expected);
        prop_assert_eq!(parse(family.template.markup(), start, &divide(&text, &lengths)), expected, "{}", text);
    }

    #[test]
    #[ignore = "slow"]
    fn damaged_answers_do_not_depend_on_their_parts(
        family in 0..FAMILIES.len(),
        cuts in vec((0..200usize, 0..200usize), 1..5),
        lengths in vec(1..15usize, 1..4),
    ) {
        let (family, markup) = (&FAMILIES[family], FAMILIES[family].template.markup());
        let (start, text) = family.write(&reply("Hm é.", "", &[json!({"code": "a", "days": 1})]));
        // Every other piece begins at the start, which keeps many marks whole.
        let piece = |(i, (from, count)): (usize, &(usize, usize))| text.chars().skip(from * (i % 2)).take(*count);
        let text: String = cuts.iter().enumerate().flat_map(piece).collect();
        prop_assert_eq!(parse(markup, start, &divide(&text, &lengths)), parse(markup, start, &[&text]), "{}", text);
    }
}
