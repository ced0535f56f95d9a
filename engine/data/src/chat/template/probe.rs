//! Finds out the traits of a template by short conversations. The defaults apply to a template that
//! refuses these.

use serde_json::{Map, Value, json};

use super::escaped::EscapedConversation;
use super::markup::{CallSyntax, Markup, ReasoningMarks};
use super::program::Program;
use super::traits::{ReasoningPlace, TemplateTraits, ToolTraits};
use super::{ANSWER, QUESTION};
use crate::chat::conversation::{Conversation, THINK};
use crate::chat::guard::Specials;

const THOUGHT: &str = "thought of the probe";
const FUNCTION: &str = "function_of_the_probe";

impl TemplateTraits {
    pub(super) fn of(program: &Program, source: &str) -> Self {
        let render = |traits, answer: Option<Value>| -> Option<String> {
            let question = json!({"role": "user", "content": QUESTION});
            let messages: Vec<_> = [question].into_iter().chain(answer).collect();
            let conversation = Conversation::read(&messages, &[], Map::new()).ok()?;
            let escaped = EscapedConversation::new(&conversation, &Specials::default(), traits);
            program.render(escaped.context(messages.len(), messages.len() == 1)).ok()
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
            return Self { markup, tools: ToolTraits::of(source, false), ..plain };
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
        Self {
            markup,
            reads_parts: plain.reads_parts,
            cuts_reasoning: says(&text, ANSWER) && !says(&text, THOUGHT),
            reasoning,
            needs_content: without_content.is_none() && call.is_some(),
            needs_calls_as_text,
            ignored,
            adds_empty_thought: markup.reasoning == Some(ReasoningMarks::Think)
                && says(&bare(), THINK[1]),
            tools: ToolTraits {
                needs_null: says(&without_content, FUNCTION) && !says(&call, FUNCTION),
                ..ToolTraits::of(source, needs_calls_as_text || says(&call, FUNCTION))
            },
            is_released: false,
        }
    }
}

impl ToolTraits {
    /// Returns what the source shows. `writes_calls` says that the call of a probe reached the text.
    fn of(source: &str, writes_calls: bool) -> Self {
        let reads_tools = source.contains("tools");
        let reads_calls = writes_calls || source.contains("tool_calls");
        Self {
            reads_tools,
            reads_calls,
            reads_results: reads_calls
                || ["'tool'", "\"tool\""].iter().any(|it| source.contains(it)),
            needs_null: false,
            is_bare: reads_tools && !source.contains(CallSyntax::Json.pair()[0]),
        }
    }
}
