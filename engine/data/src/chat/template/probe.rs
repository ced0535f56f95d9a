//! Finds out the traits of a template by short conversations. The defaults apply to a template that
//! refuses these.

use serde_json::{Map, Value, json};

use super::escaped::EscapedConversation;
use super::markup::{CallSyntax, Markup, ReasoningMarks};
use super::program::Program;
use super::traits::{ReasoningPlace, SystemPlace, TemplateTraits, ToolTraits, TurnTraits};
use super::{ANSWER, QUESTION};
use crate::chat::conversation::{Conversation, THINK};
use crate::chat::guard::Specials;

const THOUGHT: &str = "thought of the probe";
const FUNCTION: &str = "function_of_the_probe";
const OTHER: &str = "other_text_of_the_probe";
const SYSTEM: &str = "rule of the probe";
const SHORT_ID: &str = "123456789";

impl TemplateTraits {
    pub(super) fn of(program: &Program, source: &str) -> Self {
        let render = |traits, answer: Option<Value>| -> Option<String> {
            let question = json!({"role": "user", "content": QUESTION});
            let messages: Vec<_> = [question].into_iter().chain(answer).collect();
            rendered(program, traits, &messages, &[])
        };
        let count =
            |text: &Option<String>, part| text.iter().flat_map(|it| it.matches(part)).count();
        let says = |text: &Option<String>, part| count(text, part) > 0;

        let content = format!("{}\n{THOUGHT}\n{}\n\n{ANSWER}", THINK[0], THINK[1]);
        let inline = json!({"role": "assistant", "content": content});
        let mut plain = Self::default();
        let mut text = render(plain, Some(inline.clone()));
        if !says(&text, QUESTION) {
            let parts = Self { reads_parts: true, ..plain };
            let of_parts = render(parts, Some(inline));
            if says(&of_parts, QUESTION) {
                (plain, text) = (parts, of_parts);
            }
        }

        let markup = Markup::of(source);
        // Each rendering of a template that loops costs a second.
        if text.is_none() {
            return Self { markup, tools: ToolTraits::of(source, None, None), ..plain };
        }
        let keyed = json!({"role": "assistant", "content": ANSWER, "reasoning_content": THOUGHT});
        let keyed = render(plain, Some(keyed));
        let reasoning = match (markup.reasoning, says(&keyed, THOUGHT)) {
            (None, _) => ReasoningPlace::AsGiven,
            (Some(ReasoningMarks::Think), false) => ReasoningPlace::Text,
            (Some(ReasoningMarks::Think), true)
                if count(&text, THINK[1]) <= count(&keyed, THINK[1]) =>
            {
                ReasoningPlace::AsGiven
            }
            (Some(ReasoningMarks::Mistral), false) => ReasoningPlace::Part,
            _ => ReasoningPlace::Key,
        };

        let [without_content, call] = [Value::Null, "".into()].map(|content| {
            let call = json!({"type": "function", "function": {"name": FUNCTION, "arguments": {}}});
            render(
                plain,
                Some(json!({"role": "assistant", "content": content, "tool_calls": [call]})),
            )
        });
        let shows_calls =
            markup.calls == CallSyntax::Lfm || source.contains(CallSyntax::Json.pair()[0]);

        // A model that chooses whether to write `<think>`, or that always reasons, must not learn turns that lack it.
        let ignored = markup.reasoning.filter(|marks| match marks {
            ReasoningMarks::Think => {
                let prompt = render(plain, None).unwrap_or_default();
                let is_prefilled = THINK.iter().any(|mark| prompt.trim_end().ends_with(mark));
                is_prefilled && source.contains("enable_thinking")
            }
            ReasoningMarks::Mistral => false,
            ReasoningMarks::Gemma | ReasoningMarks::Harmony => true,
        });
        let needs_calls_as_text = shows_calls && call.is_some() && !says(&call, FUNCTION);
        let bare = || render(plain, Some(json!({"role": "assistant", "content": ANSWER})));
        let traits = Self {
            markup,
            reads_parts: plain.reads_parts,
            cuts_reasoning: says(&text, ANSWER) && !says(&text, THOUGHT),
            reasoning,
            needs_content: without_content.is_none() && call.is_some(),
            needs_calls_as_text,
            ignored,
            adds_empty_thought: markup.reasoning == Some(ReasoningMarks::Think)
                && says(&bare(), THINK[1]),
            ..plain
        };
        traits.with_tools(program, source).with_turns(program)
    }

    fn with_tools(self, program: &Program, source: &str) -> Self {
        let question = message("user", QUESTION);
        let names = |messages: &[Value], tools: &[Value]| {
            rendered(program, self, messages, tools).map(|text| text.contains(FUNCTION))
        };
        let properties = json!({"a": {"type": "string", "description": OTHER}});
        let parameters = json!({"type": "object", "properties": properties, "required": ["a"]});
        let function = json!({"name": FUNCTION, "description": OTHER, "parameters": parameters});
        let tools = [json!({"type": "function", "function": function})];
        let [beside_null, beside_text, with_long_id] =
            [(None, SHORT_ID), (Some(""), SHORT_ID), (Some(""), OTHER)]
                .map(|(text, id)| names(&[question.clone(), calling(text, id, &[FUNCTION])], &[]));
        let tools = ToolTraits {
            needs_null: beside_null == Some(true) && beside_text != Some(true),
            needs_short_ids: with_long_id.is_none() && beside_text.is_some(),
            ..ToolTraits::of(source, names(&[question], &tools), beside_null.max(beside_text))
        };
        Self { tools, ..self }
    }

    fn with_turns(self, program: &Program) -> Self {
        let has = |parts: &[&str], messages: &[&Value]| {
            let messages: Vec<_> = messages.iter().copied().cloned().collect();
            let text = rendered(program, self, &messages, &[]).unwrap_or_default();
            parts.iter().all(|part| text.contains(part))
        };
        let (first, second) = (&message("system", SYSTEM), &message("system", OTHER));
        let (question, answer) = (&message("user", QUESTION), &message("assistant", ANSWER));
        let system = match has(&[SYSTEM], &[first, question, answer]) {
            true => SystemPlace::Fixed,
            false if has(&[SYSTEM], &[first, question]) => SystemPlace::ClosingQuestion,
            false => SystemPlace::Nowhere,
        };
        let content = (!self.tools.needs_null).then_some("");
        let calls = |names: &[&str]| has(names, &[question, &calling(content, SHORT_ID, names)]);
        let turns = TurnTraits {
            system,
            takes_one_system: !has(&[SYSTEM, OTHER], &[first, second, question])
                || !has(&[OTHER], &[first, question, answer, second, question]),
            takes_one_call: calls(&[FUNCTION]) && !calls(&[FUNCTION, OTHER]),
            alternates: !has(&[QUESTION, OTHER], &[question, &message("user", OTHER)]),
        };
        Self { turns, ..self }
    }
}

impl ToolTraits {
    /// Takes what probes have found of tools and calls. Where a probe was refused, the words of the source decide.
    fn of(source: &str, writes_tools: Option<bool>, writes_calls: Option<bool>) -> Self {
        let reads_tools = writes_tools.unwrap_or_else(|| source.contains("tools"));
        let reads_calls = writes_calls.unwrap_or_else(|| source.contains("tool_calls"));
        Self {
            reads_tools,
            reads_calls,
            reads_results: reads_calls
                || ["'tool'", "\"tool\""].iter().any(|it| source.contains(it)),
            is_bare: reads_tools && !source.contains(CallSyntax::Json.pair()[0]),
            lists_calls: reads_tools
                && Markup::of(source).calls == CallSyntax::Mistral
                && !source.contains(CallSyntax::MISTRAL_ARGUMENTS),
            ..Self::default()
        }
    }
}

/// Returns the text of a conversation, as a prompt if it ends with a question.
fn rendered(
    program: &Program,
    traits: TemplateTraits,
    messages: &[Value],
    tools: &[Value],
) -> Option<String> {
    let conversation = Conversation::read(messages, tools, Map::new()).ok()?;
    let escaped = EscapedConversation::new(&conversation, &Specials::default(), traits);
    program.render(escaped.context(messages.len(), messages.last()?["role"] == "user")).ok()
}

fn message(role: &str, content: &str) -> Value {
    json!({"role": role, "content": content})
}

fn calling(content: Option<&str>, id: &str, names: &[&str]) -> Value {
    let call =
        |name| json!({"id": id, "type": "function", "function": {"name": name, "arguments": {}}});
    let calls: Value = names.iter().map(call).collect();
    json!({"role": "assistant", "content": content, "tool_calls": calls})
}
