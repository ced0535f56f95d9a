//! Training runs, from data and recipe to the trained adapter or model.
//!
//! ```text
//!   TrainOrder ─▶ setup ─▶ run ─────────────────────────────────────────▶ result
//!                 recipe    load the micro-batches of a step              adapter or model
//!                 data      objective: forward and backward passes        report.json
//!                 model     clip, update, evaluate
//!                             └─▶ metrics.jsonl, observer, checkpoint
//!   EvalOrder ─▶ tasks ─▶ results.json
//! ```

pub mod bench;
mod best;
pub mod checkpoint;
mod compat;
mod ends;
mod evaluate;
mod largest_batch;
mod metrics;
pub mod objective;
mod objective_runner;
mod observer;
pub mod optim;
mod result;
mod resume;
mod run;
mod setup;
pub mod tasks;
mod trained;
pub mod unsupported;

pub use fleetune_compute::{EngineError, Result};
pub use observer::Observer;
pub use result::publish;
pub use resume::resumed_recipe;
pub use run::train;
pub use trained::TrainedPart;
