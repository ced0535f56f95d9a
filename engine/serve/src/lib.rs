//! Many adapters over one base, behind OpenAI's routes.
//!
//! ```text
//!   http ─▶ server: admit ─▶ request ─▶ adapters ─▶ prompt ─▶ decoding (a thread of its own)
//!     ▲                                                          │ tokens
//!     └──────────── JSON or events ◀── answer ◀── text ◀─────────┘
//! ```
//!
//! | module | content |
//! |---|---|
//! | `http` | routes, the key, connections. The fleet calls [`Server::answer`] without it |
//! | `request` | requests of every route as one type, checked. Pure |
//! | `admission` | what a request costs, and the shares of callers in places and memory |
//! | `adapters` | names, loading, and the cache of resident adapters |
//! | `prompt`, `chat_prompt` | a request as sequences of the decoder |
//! | `images` | the check of a prompt's images, and the memory that the vision tower needs for them |
//! | `decoding` | the thread that owns the decoder |
//! | `text` | tokenizers and grammars |
//! | `answer` | events of the decoder in OpenAI's shapes |

mod adapters;
mod admission;
mod answer;
mod chat_prompt;
mod decoding;
pub mod documented_limits;
mod error;
mod faults;
mod http;
mod images;
mod logged_names;
mod metrics;
mod prompt;
mod request;
mod schema_options;
mod schema_references;
mod server;
mod text;
mod tokens;
mod work_thread;

pub use adapters::{AdapterFiles, AdapterSource, Catalog, Lookup};
pub use error::ApiError;
pub use fleetune_data::{
    Function, Parsed, ReplyParser, ReplyParts as Reply, ReplyStart, StopMatcher, ToolCall,
    ToolCallParser,
};
pub use http::{ApiKey, Site};
pub use request::BODY_BYTES_MAX;
pub use server::{QUEUE_DEFAULT, Server, ServerOptions};
pub use text::SchemaGrammars;
