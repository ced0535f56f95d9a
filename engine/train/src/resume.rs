//! Choice of the checkpoint that a run resumes from.

use std::path::{Path, PathBuf};

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{Artifact, TrainOrder, TrainerEvent};

use super::Observer;
use crate::checkpoint;
use crate::{EngineError, Result};

/// Returns the verified checkpoint to resume from, if there is one.
pub(super) fn checkpoint_of(
    order: &TrainOrder,
    observer: &mut dyn Observer,
) -> Result<Option<PathBuf>> {
    let Some(folder) = &order.resume_from else {
        return match checkpoint::latest(&order.out, &mut |_| ())? {
            None => Ok(None),
            Some(earlier) => Err(EngineError::input(format!(
                "{} holds an earlier run's {}; resume it, or choose another output folder",
                order.out.display(),
                earlier.file_name().unwrap_or_default().display()
            ))),
        };
    };
    let mut pass_over = |torn: &EngineError| {
        observer.event(TrainerEvent::Log { message: format!("passed over: {torn}") });
    };
    match find(folder, checkpoint::verify, &mut pass_over)? {
        None if *folder != order.out => Err(EngineError::input(format!(
            "resume_from {}: no complete checkpoint there, expected a checkpoint folder or one that holds some",
            folder.display()
        ))),
        found => Ok(found),
    }
}

/// Returns `folder` if it is a checkpoint, or else its newest one that passes `verify`.
fn find(
    folder: &Path,
    verify: fn(&Path) -> Result<Artifact>,
    torn: &mut dyn FnMut(&EngineError),
) -> Result<Option<PathBuf>> {
    match checkpoint::exists(folder) {
        true => verify(folder).map(|_| Some(folder.to_owned())),
        false => checkpoint::latest_by(folder, verify, torn),
    }
}

/// Facts of the start of a run.
#[derive(Debug)]
pub struct Begun {
    /// Its recipe.
    pub recipe: RecipeKeys,
    /// Version of the program; `None` if the checkpoint names none.
    pub version: Option<[u32; 3]>,
}

/// Returns how a run began, if `from` is a checkpoint or holds one. The weights are hashed only when
/// the run resumes.
///
/// # Errors
/// As [`train`](crate::train), for a checkpoint that cannot be read.
pub fn begun_run(from: Option<&Path>) -> Result<Option<Begun>> {
    let Some(from) = from else { return Ok(None) };
    let Some(folder) = find(from, checkpoint::verify_state, &mut |_| ())? else { return Ok(None) };
    let state = checkpoint::state::State::read(&folder)?;
    let version = fleetune_shared::release::release_of(&state.engine);
    Ok(Some(Begun { recipe: state.recipe, version }))
}
