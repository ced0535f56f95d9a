//! Models, adapters and data sets of the Hugging Face hub, in the cache of Python's
//! `huggingface_hub`.
//!
//! ```text
//!   Name ─▶ commit ─▶ Tree ─▶ wanted files ─▶ lock ─▶ download, hash ─▶ blob ─▶ link in a Snapshot
//!           └────── `Remote`: requests, with retries ─────┘             └──────── `Cache` ────────┘
//! ```
//!
//! Downloads are verified and resume. They use Xet through `hf-xet`, and plain HTTP when that fails.
//!
//! All functions block. They may be called from a thread of another tokio runtime.

mod cache;
pub mod documented_limits;
mod download;
mod error;
mod listing;
pub mod model;
mod observer;
mod partial;
mod remote;
mod retry;
mod settings;
mod snapshot;
mod tree;

pub use error::{HubError, HubErrorKind};
pub use fleetune_spec::hub_name::{Kind, Name, RepoId};
pub use model::{HubModel, ModelFiles};
pub use observer::Observer;
pub use remote::{Remote, RemoteFile};
pub use settings::{Access, Settings};
pub use snapshot::{Hub, Snapshot};
pub use tree::Digest;

/// The result type of this crate.
pub type Result<T, E = HubError> = std::result::Result<T, E>;
