//! Conversions of loops and their named checkpoints.

use fleetune_shared::{LoopView, SavedCheckpoint};

use super::convert_struct;

convert_struct! { SavedCheckpoint, SavedCheckpoint: path, artifact, saved_ms, ttl_ms }

convert_struct! {
    LoopView, LoopJob: phase, attempt, sequence, ending, base_model, user, rank, max_length,
    user_metadata, saves,
}
