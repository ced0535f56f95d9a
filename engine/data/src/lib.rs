//! Data pipeline from files to micro-batches: formats, chat templates, tokens, labels and order.
//!
//! ```text
//!   sources ─▶ rows ─▶ format ─▶ Conversation ─▶ template ─▶ tokens + labels (Row) ─▶ store
//!                        MicroBatch ◀─ prefetch ◀─ loader ◀─ sequences, packed or not ◀─┘
//! ```

mod batch;
mod boundaries;
mod builtin_templates;
mod cache;
mod collect;
mod column_names;
mod compat;
mod conversation;
mod dataset;
mod datasets;
mod encode;
mod example;
mod file;
mod format;
mod gguf;
mod guard;
mod load;
mod loader;
mod media;
mod mixture;
mod overlap;
mod pack;
mod prefetch;
mod preview;
mod prompts;
mod reading;
mod record;
mod remarks;
mod rows;
mod scored;
mod sequences;
mod sources;
mod store;
mod sub_batch;
mod template;
mod tokenised;
mod tokenizer;
mod truncation;
mod values;

pub use batch::{IGNORED, MicroBatch, Row};
pub use boundaries::Boundaries;
pub use collect::DataStats;
pub use compat::RowRules;
pub use conversation::{Conversation, Message, Role};
pub use dataset::Dataset;
pub use datasets::Datasets;
pub use example::Example;
pub use fleetune_shared::BasicError;
pub use format::{
    fold_column_names, format_with_preferences, parse_literal, question_and_answer, split_literal,
};
pub use gguf::gguf_header;
pub use loader::{Cursor, Loader, epoch_order};
pub use prefetch::{Prefetcher, Step};
pub use preview::{
    DataCheck, Preview, RowPreview, Segment, check_data, check_with_prompts, preview, preview_rows,
};
pub use prompts::{Prompt, PromptSets, Prompts};
pub use rows::{FileRow, Next, PLACE_KEY, for_each_row};
pub use scored::ScoredTexts;
pub use sources::{
    DataFolder, LocalFolder, Request, Selection, SplitSpec, Subset, Wanted, files_of,
    files_of_split, is_data_file, joined, released_files, select,
};
pub use template::{CallSyntax, ChatTemplate, Markup, PromptEnd, ReasoningMarks};
pub use tokenizer::{GGUF_LLAMA3, GGUF_QWEN2, SpecialToken, TOOL_TEMPLATE, Tokenizer};

/// The result type of this crate.
pub type Result<T, E = BasicError> = std::result::Result<T, E>;
