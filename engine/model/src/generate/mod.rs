//! Answers as text.
//!
//! ```text
//!   Question ─▶ TextCodec ─▶ Tokens ─▶ Driver ─▶ id ─▶ ReplyReader ─▶ Response
//! ```

pub mod adapted;
pub mod codec;
pub mod errors;
pub mod generator;
mod reply;
mod response;
mod sample;

pub use crate::decode::End;
pub use adapted::{AdaptedModel, Likelihood, LoadedAdapter, decoding_backend};
pub use codec::TextCodec;
pub use generator::{ConversationCache, Generator};
pub use response::Response;
pub use sample::Settings;
