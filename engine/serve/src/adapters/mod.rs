//! Adapters: from a name to files, and from files to memory.
//!
//! ```text
//!   name ─▶ catalog ─▶ AdapterFiles ─▶ cache ─▶ loader ─▶ Resident
//!                                        └─ lru decides who makes room
//! ```

mod cache;
mod catalog;
mod files;
mod loader;
mod lru;
mod tower_share;

pub(crate) use cache::{AdapterCache, Resident};
pub use catalog::{AdapterSource, Catalog, Lookup};
pub use files::AdapterFiles;
pub(crate) use files::if_present;
pub(crate) use loader::Loader;
pub(crate) use tower_share::TowerBytes;
