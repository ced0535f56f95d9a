//! Names of the files beside a model's weights, for the engine that reads them and the client of
//! the hub that fetches them.

/// Tokens and the rules that split text into them.
pub const VOCABULARY: &str = "tokenizer.json";
/// Settings of the tokenizer, which can hold chat templates.
pub const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
/// Roles of special tokens.
pub const SPECIALS: &str = "special_tokens_map.json";
/// Generation settings, such as the stop tokens.
pub const GENERATION: &str = "generation_config.json";
/// Default chat template.
pub const TEMPLATE: &str = "chat_template.jinja";
/// Template for conversations with tools, where transformers keeps it beside `chat_template.jinja`.
pub const TOOL_TEMPLATE: &str = "additional_chat_templates/tool_use.jinja";
/// The part of a format for which transformers has no file.
pub const PROMPTING: &str = "prompt_format.json";

/// Files that belong to one vocabulary. The last is SentencePiece's, which llama.cpp's converter reads.
pub const VOCABULARY_FILES: [&str; 5] =
    [VOCABULARY, TOKENIZER_CONFIG, SPECIALS, "added_tokens.json", "tokenizer.model"];
/// Files of a processor that can hold `chat_template`.
pub const PROCESSOR_FILES: [&str; 2] = ["chat_template.json", "processor_config.json"];
/// Files with which transformers prepares images, video and audio.
const MEDIA_FILES: [&str; 2] = ["preprocessor_config.json", "video_preprocessor_config.json"];

/// Files of a model or an adapter that belong to its format. Each can be absent.
pub const FORMAT_FILES: &[&str] = &[
    GENERATION,
    VOCABULARY,
    TOKENIZER_CONFIG,
    SPECIALS,
    VOCABULARY_FILES[3],
    TEMPLATE,
    PROCESSOR_FILES[0],
    TOOL_TEMPLATE,
    VOCABULARY_FILES[4],
    PROCESSOR_FILES[1],
    PROMPTING,
    MEDIA_FILES[0],
];

/// Returns the files that are fetched and copied with the weights, if they exist.
pub fn companions() -> impl Iterator<Item = &'static str> {
    FORMAT_FILES.iter().copied().chain([MEDIA_FILES[1]])
}
