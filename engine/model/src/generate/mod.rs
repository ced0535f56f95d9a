//! Answers as text.
//!
//! ```text
//!   Conversation ─▶ TextCodec ─▶ ids ─▶ Decoder ─▶ id ─▶ TextStream ─▶ text
//! ```

mod codec;
mod generator;
mod sample;
mod stream;

pub use crate::decode::End;
pub use codec::TextCodec;
pub use generator::{Answer, ConversationCache, Generator, Likelihood};
pub use sample::{Generation, NextLogits, Settings, generate};
pub use stream::TextStream;
