//! Text generation, token by token, with a KV cache.
//!
//! ```text
//!   Conversation ─▶ template ─▶ ids ─▶ Model::step ─▶ logits ─▶ sampling ─▶ id ─▶ text
//!                                           ▲                                │
//!                                           └────────────────────────────────┘
//! ```

mod generator;
mod sample;
mod stream;

pub use generator::{Answer, ConversationCache, Generator, Likelihood};
pub use sample::{End, Generation, NextLogits, Settings, generate};
pub use stream::TextStream;
