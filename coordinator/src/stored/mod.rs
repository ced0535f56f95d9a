//! Databases and checkpoints of earlier releases.

mod checkpoint;
mod migration;

pub(crate) use checkpoint::CheckpointState;
pub(crate) use migration::{MIGRATED, MigrationError, finish_migration, migrate, replace_database};
