//! Commands that try and serve results.

pub(super) mod chat;
pub(super) mod eval;
pub(super) mod generate;
mod image_file;
mod printer;
pub(super) mod serve;
mod storage;
