//! Batched decoding: many answers, with different adapters, in each pass over one base.
//!
//! ```text
//!   Request ─▶ Queue ─plan─▶ runs, sorted by adapter ─▶ pass ─▶ sample ─▶ Answer ─▶ Event
//!                │ BlockPool                             │ PagedCache                 │
//!                └──────────────────────── next token ◀──┴────────────────────────────┘
//! ```
//!
//! `queue` and `blocks` decide and know no model. On the CPU the tokens and log-probabilities of an
//! answer are the same bit for bit in any batch, with any chunks, with or without shared blocks, and
//! after a preemption. `driver` collects the events into answers.

pub(crate) mod answer;
mod blocks;
pub(crate) mod cache;
pub mod decoder;
pub mod driver;
mod image_cache;
pub(crate) mod pass;
mod queue;
mod request;
pub(crate) mod sampling;
mod step;

pub use self::step::KvCache;
pub use decoder::{Decoder, Stats};
pub use queue::{Owner, SequenceId};
pub use request::{Constraint, End, Event, Request, Token};
pub use sampling::Sampling;

pub use crate::resident::ResidentAdapter;
