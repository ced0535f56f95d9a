//! How a model writes reasoning and tool calls, as its chat template shows it. Training locates turns with this, and a
//! server parses answers with it.

use crate::chat::conversation::THINK;

/// Marks around reasoning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReasoningMarks {
    /// `<think>` and `</think>`: Qwen, Nemotron, SmolLM3, LFM, Olmo 3, DeepSeek-R1.
    Think,
    /// `[THINK]` and `[/THINK]`.
    Mistral,
    /// The `thought` channel of Gemma 4.
    Gemma,
    /// A message in the `analysis` channel of gpt-oss.
    Harmony,
}

/// Notation of tool calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CallSyntax {
    /// `{"name": …, "arguments": …}`, inside `<tool_call>` or bare: Hermes, Qwen3, Granite, SmolLM3, Llama 3.
    #[default]
    Json,
    /// `<function=f><parameter=a>…` inside `<tool_call>`: Qwen3.5, Nemotron 3, LFM3.
    Xml,
    /// `call:f{a:<|"|>text<|"|>}` of Gemma 4.
    Gemma,
    /// `[TOOL_CALLS]f[ARGS]{…}`, or a JSON list of calls after the first mark.
    Mistral,
    /// `[f(a=1), g()]` of LFM2.
    Lfm,
    /// `f(a=1)` of Olmo 3, one call a line.
    Olmo,
    /// A message to `functions.f`, of gpt-oss.
    Harmony,
}

/// Markup of a model's answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Markup {
    /// `None` if the template does not know reasoning.
    pub reasoning: Option<ReasoningMarks>,
    /// Notation of calls; JSON unless the template shows another.
    pub calls: CallSyntax,
    /// Tokens that end some answers in place of the end of the last turn.
    pub ends: &'static [&'static str],
}

impl ReasoningMarks {
    /// Returns the texts before and after the reasoning.
    #[must_use]
    pub fn pair(self) -> [&'static str; 2] {
        match self {
            Self::Think => THINK,
            Self::Mistral => ["[THINK]", "[/THINK]"],
            Self::Gemma => ["<|channel>thought", "<channel|>"],
            Self::Harmony => ["<|channel|>analysis<|message|>", "<|end|><|start|>assistant"],
        }
    }
}

impl CallSyntax {
    /// Mark around the texts in Gemma's calls.
    pub const GEMMA_QUOTE: &str = "<|\"|>";
    /// Mark between the name and the arguments of Mistral's calls.
    pub const MISTRAL_ARGUMENTS: &str = "[ARGS]";

    /// Returns the texts before and after calls. They are empty where the syntax has none.
    #[must_use]
    pub const fn pair(self) -> [&'static str; 2] {
        match self {
            Self::Json | Self::Xml => ["<tool_call>", "</tool_call>"],
            Self::Gemma => ["<|tool_call>", "<tool_call|>"],
            Self::Mistral => ["[TOOL_CALLS]", ""],
            Self::Lfm => ["<|tool_call_start|>", "<|tool_call_end|>"],
            Self::Olmo => ["<function_calls>", "</function_calls>"],
            Self::Harmony => ["", ""],
        }
    }
}

impl Markup {
    /// Recognises the markup by the marks in the source of a chat template.
    #[must_use]
    pub fn of(source: &str) -> Self {
        use CallSyntax::{Gemma, Harmony, Json, Lfm, Mistral, Olmo, Xml};
        let has = |marks: &[&str]| marks.iter().all(|mark| source.contains(mark));
        let signs: [(&[&str], _); 7] = [
            (&["<|channel|>", "<|message|>"], Harmony),
            (&Gemma.pair(), Gemma),
            (&["[TOOL_CALLS]"], Mistral),
            (&["<function=", "<parameter="], Xml),
            (&Olmo.pair(), Olmo),
            (&Lfm.pair(), Lfm),
            // The first templates of LFM2 list tools, and leave calls to the text of messages.
            (&["List of tools: ", "<|im_start|>"], Lfm),
        ];
        let calls = signs.iter().find(|(marks, _)| has(marks)).map_or(Json, |(_, calls)| *calls);
        let reasoning = match calls {
            Harmony => Some(ReasoningMarks::Harmony),
            Gemma => Some(ReasoningMarks::Gemma),
            _ if has(&ReasoningMarks::Mistral.pair()) => Some(ReasoningMarks::Mistral),
            _ => THINK.iter().any(|mark| source.contains(mark)).then_some(ReasoningMarks::Think),
        };
        let ends: &[&str] = match calls {
            Harmony => &["<|call|>"],
            Gemma => &["<|tool_response>"],
            Olmo => &["<|im_end|>"],
            Json | Xml | Mistral | Lfm => &[],
        };
        Self { reasoning, calls, ends }
    }
}
