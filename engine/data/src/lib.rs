//! Data pipeline from files to micro-batches: formats, chat templates, tokens, labels and order.
//!
//! ```text
//!   sources ─▶ rows ─▶ format ─▶ Conversation ─▶ template ─▶ tokens + labels (Row) ─▶ store
//!                        MicroBatch ◀─ prefetch ◀─ loader ◀─ sequences, packed or not ◀─┘
//! ```

pub mod batch;
pub mod chat;
mod class_codes;
pub mod column_names;
pub mod documented_limits;
pub mod encoder_tokenizer;
pub mod encoding;
mod file;
pub mod format;
mod gguf;
mod literal;
mod reading;
mod record;
pub mod rows;
pub mod sets;
pub mod sources;
pub mod steps;
pub mod stored;
mod stored_tokens;
pub mod tokens;
mod values;

pub use batch::{IGNORED, MicroBatch, Row};
pub use chat::boundaries::Boundaries;
pub use chat::conversation::{Conversation, Message, Role};
pub use chat::model_format::{FormatFiles, ModelFormat};
pub use chat::question::Question;
pub use chat::reply::{
    Characters, Function, Parsed, Reply, ReplyContext, ReplyParser, ReplyParts, ReplyReader,
    ReplyStart, StopMatcher, ToolCall, ToolCallParser,
};
pub use chat::template::{CallSyntax, ChatTemplate, Markup, PromptEnd, ReasoningMarks};
pub use chat::tokenizer::{
    FORMAT_FILES, GGUF_PROMPTING, PROMPTING_FILE, RECIPE_TEMPLATE, SpecialToken, TOOL_TEMPLATE,
    Tokenizer, format_files_in, joined_templates, saved_prompting,
};
pub use encoding::asked::{AskedRow, RowReader};
pub use encoding::collect::DataStats;
pub use encoding::example::Example;
pub use encoding::scan::{Extent, list_problems};
pub use file::{read_text, refuse_lfs_pointer};
pub use fleetune_spec::BasicError;
pub use format::{
    fold_column_names, format_with_preferences, parse_literal, part_in_layout_of_calls,
    question_and_answer, split_literal,
};
pub use gguf::gguf_header;
pub use rows::{FileRow, Next, PLACE_KEY, RowFiles, for_each_row};
pub use sets::dataset::Dataset;
pub use sets::datasets::Datasets;
pub use sets::inspection::{Inspection, RecipeData};
pub use sets::preview::{DataCheck, Preview, RowPreview, Segment, preview};
pub use sets::prompts::{Prompt, PromptSets, Prompts};
pub use sets::scored::ScoredTexts;
pub use sources::{
    ClassNames, DataFolder, LocalFolder, Request, Selection, SplitSpec, Subset, Wanted,
    class_names, files_of, is_data_file, joined, released_files, select, select_with,
    temporary_slices,
};
pub use steps::loader::{Cursor, Loader, epoch_order};
pub use steps::prefetch::Prefetcher;
pub use stored::RowRules;

/// The result type of this crate.
pub type Result<T, E = BasicError> = std::result::Result<T, E>;
