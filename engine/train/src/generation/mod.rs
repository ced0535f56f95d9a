//! `task: generate`: answers to the prompts of a data set, as a data set.
//!
//! ```text
//!   prompts on disk ─▶ Answering ─▶ a batch, in order ─▶ rewards ─▶ keep ─▶ rows ─▶ parts
//! ```
//!
//! The decoder works ahead of the batch that is written, so its passes stay full. A draw depends only on
//! the seed, the prompt's index and the answer's number, and batches and parts have fixed bounds. So
//! neither `max_num_seqs` nor an interruption changes a byte on the CPU. Steps count prompts.
//!
//! With `first_part`, a run is one of several. It begins at that part, writes a checkpoint after each, and
//! pauses after the last. Its coordinator ends it where another has begun, and joins the parts.

mod images;
mod keep;
mod output;
mod pairing;
mod pairs;
mod parts;
mod rows;
mod run;

pub(crate) use self::rows::Rows;
pub(crate) use self::run::generate;
