//! Data pipeline from files to micro-batches: formats, chat templates, tokens, labels and order.
//!
//! ```text
//!   sources ─▶ rows ─▶ format ─▶ Conversation ─▶ template ─▶ tokens + labels (Row) ─▶ store
//!                            MicroBatch ◀─ feed ◀─ loader ◀─ sequences, packed or not ◀─┘
//! ```

mod batch;
mod builtin_templates;
mod cache;
mod conversation;
mod dataset;
mod datasets;
mod encode;
mod feed;
mod file;
mod format;
mod gguf;
mod guard;
mod load;
mod loader;
mod mixture;
mod pack;
mod piece;
mod preview;
mod rows;
mod sequences;
mod sources;
mod store;
mod template;
mod tokenizer;

pub use batch::{IGNORED, MicroBatch, Row};
pub use conversation::{Conversation, Message, Role};
pub use dataset::Dataset;
pub use datasets::Datasets;
pub use feed::{Prefetcher, Step};
pub use fleetune_shared::BasicError;
pub use gguf::gguf_header;
pub use load::DataStats;
pub use loader::{Cursor, Loader};
pub use preview::{DataCheck, Preview, RowPreview, Segment, check_data, preview, preview_rows};
pub use sources::{files_of, holds_rows, of_split};
pub use template::ChatTemplate;
pub use tokenizer::{GGUF_LLAMA3, GGUF_QWEN2, SpecialToken, TOOL_TEMPLATE, Tokenizer};

/// The result type of this crate.
pub type Result<T, E = BasicError> = std::result::Result<T, E>;
