//! Answers as text.
//!
//! ```text
//!   Question ─▶ TextCodec ─▶ Tokens ─▶ Driver ─▶ id ─▶ ReplyReader ─▶ Response
//! ```

pub(crate) mod adapted;
pub(crate) mod codec;
mod compat;
pub(crate) mod errors;
pub(crate) mod generator;
mod reply;
mod response;
mod sample;
mod stream;

pub use crate::decode::End;
pub use adapted::{AdaptedModel, Likelihood, LoadedAdapter, decoding_backend, weights_warning};
pub use codec::TextCodec;
pub use compat::Answer;
pub use generator::{ConversationCache, Generator};
pub use response::Response;
pub use sample::{Generation, NextLogits, Settings, generate};
pub use stream::TextStream;
