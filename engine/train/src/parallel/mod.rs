//! One training on several GPUs (`use_idle_gpus`), by synchronous data parallelism.
//!
//! The *lead* is the job's own trainer, with the only optimizer and the checkpoints. A *worker* has the
//! same base and data. In each *round* it gets the adapter's weights and the numbers of some rows, and
//! returns their loss and gradient.
//!
//! ```text
//!            weights ─▶          weights ─▶
//!   lead ═══════════ worker ═══════════ worker      each link has the adapter once each way
//!     │      ◀─ sum     │       ◀─ sum     │
//!     └─────────────────┴──────────────────┘        greetings, losses and failures go directly
//! ```
//!
//! A round counts whole or not at all. After a deadline, a lost link or a damaged sum, the lead computes
//! the rows of all workers itself.

mod exchange;
mod gpus;
mod lead;
mod member;
mod messages;
mod pace;
mod round;
mod values;
mod worker;

pub(crate) use self::gpus::Gpus;
pub(crate) use self::lead::{Gain, Workers};
pub(crate) use self::messages::Greeting;
pub(crate) use self::values::Number;
pub(crate) use self::worker::Worker;
