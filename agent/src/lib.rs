//! Agent that lends one GPU to a fleet.
//!
//! ```text
//!   coordinator ◀──link──▶ session ◀── owner (is the GPU available?) ◀── probe (GPU state)
//!                             │
//!                          runner, one per attempt ◀── cache (inputs by hash)
//!                             │ stdin, stdout
//!                          trainer, a child process ── engine
//!
//!   other agents ◀── share ◀── cache
//! ```
//!
//! [`run`] runs an agent, or one for each GPU of a workstation, [`run_child`] a trainer, and
//! [`local::train_locally`] a trainer without an agent. The command line calls all three from one
//! binary. [`confine`] applies a trainer's resource limits to any other command.

pub mod allocation;
mod attempt;
mod blocking;
mod cache;
pub mod child_failure;
mod compile_cache;
pub mod documented_limits;
mod error;
pub mod fleet_models;
mod folder;
mod frames;
mod gpu_choice;
mod history;
pub mod isolation;
mod link;
pub mod local;
mod location;
mod loop_socket;
mod membership;
mod memory_advice;
mod oom_kills;
mod order;
mod outbox;
pub mod owner;
mod peers;
pub mod preflight;
pub mod probe;
mod reservations;
mod rlimits;
pub mod roster;
pub mod runner;
mod server;
mod session;
mod settings;
mod share;
mod signals;
mod site;
mod supervisor;
mod tool_pipe;
mod trainer;
pub mod trial_gpus;
mod used_memory;
pub mod workstation;

pub use cache::free_bytes;
pub use error::AgentError;
pub use fleetune_blobs::{AtomicFile, create_private};
pub use fleetune_train::host_memory::total as host_memory;
pub use gpu_choice::{GpuChoice, GpuChoiceError, GpuSelection, VISIBLE_DEVICES};
pub use owner::OwnerPolicy;
pub use preflight::preflight_here;
pub use probe::{DeviceChoice, GpuSettings};
pub use rlimits::create_private_files;
pub use roster::Roster;
pub use runner::TrainerOutcome;
pub use settings::{Settings, ShareSettings};
pub use signals::{ShutdownSignals, outlives_terminal};
pub use supervisor::{ChildExit, Confined, confine, own_program};
pub use trainer::run_child;
pub use workstation::run;

pub use fleetune_blobs::private_folder::private_tempdir;
