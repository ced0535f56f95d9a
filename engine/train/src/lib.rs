//! Training runs, from data and recipe to the trained adapter or model.
//!
//! ```text
//!   TrainOrder ─▶ setup ─▶ run ─────────────────────────────────────────▶ result
//!                 recipe    source: rows of a data set, or a rollout      adapter or model
//!                 data      objective: forward and backward passes        report.json
//!                 model     clip, update, evaluate
//!                             └─▶ metrics.jsonl, observer, checkpoint
//!   TrainOrder with `task: generate` ─▶ generation ─▶ rows
//!   TrainOrder with `task: loop`, commands ─▶ custom_loop ─▶ replies, checkpoints
//!   EvalOrder ─▶ tasks ─▶ results.json
//!   any order ─▶ preflight: the same set-up, without weights
//! ```

mod adapter_source;
pub mod answering;
pub mod bench;
mod best;
pub mod checkpoint;
pub mod continued_size;
mod custom_loop;
mod dataset_steps;
pub mod documented_limits;
pub mod encoder_folders;
mod encoder_scorer;
mod ends;
mod evaluate;
mod filled_passes;
mod generation;
pub mod host_link;
pub mod host_memory;
mod image_references;
mod initial_weights;
mod kept_answers;
mod largest_batch;
pub mod links;
pub mod locked_memory;
mod metrics;
pub mod objective;
mod objective_runner;
mod observer;
pub mod optim;
mod parallel;
mod passes;
mod pause;
mod precision;
pub mod preflight;
mod prompt_sharing;
mod reference_survey;
mod report;
mod result;
pub mod result_cache;
pub mod resume;
pub mod reward_check;
mod reward_model;
mod rollout;
pub mod run;
mod sample_answers;
mod scored_images;
mod scoring;
mod setup;
mod step_source;
mod stored;
pub mod streaming;
pub mod tasks;
mod text_tokens;
mod trained;
pub mod trained_prompts;
mod trained_values;
mod training_labels;
mod transfer;
mod trial_pass;
pub mod unsupported;
mod unused_rows;
mod validation_rows;

pub use custom_loop::{LoopCall, LoopCaller, run_loop};
pub use fleetune_compute::{EngineError, Result};
pub use observer::Observer;
pub use report::publish;
pub use run::train;
pub use trained::TrainedPart;
