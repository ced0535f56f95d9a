//! Life cycle of a job of `task: loop`, and its named checkpoints.
//!
//! ```text
//!   Queued ──▶ Running ──idle──▶ Paused ──Wake──▶ Queued
//!   any phase ──its script finishes, or its gateway is gone──▶ `super::stop`
//! ```

use std::time::Duration;

use fleetune_shared::ending::StopCause;
use fleetune_shared::stop_reason::{script_end_of, stop_reason_of};
use fleetune_shared::{Artifact, JobId, SavedCheckpoint, SavedKind, SavedPath, ScriptEnd, Weights};

use crate::state::effect::{Outcome, done};
use crate::state::{Command, Effect, Job, LoopChange, Phase, Refusal, State, StopRequest};

/// Maximum number of named checkpoints of a job.
pub const SAVES_MAX: usize = 1000;
/// Name of the last checkpoint of a loop that has ended early.
const INTERRUPTED: &str = "interrupted";

impl Command {
    /// Returns the command that ends a loop whose script has ended.
    #[must_use]
    pub fn finish_loop(job: JobId, end: ScriptEnd, now_ms: u64) -> Self {
        Self::Stop { job, keep: None, reason: stop_reason_of(end).into(), now_ms }
    }
}

impl StopRequest {
    /// Returns whether the job ends before its work is complete, and so is listed as stopped.
    pub(super) fn is_early(&self) -> bool {
        script_end_of(&self.reason) != Some(ScriptEnd::Success)
    }
}

impl Job {
    /// Returns the number of the last command in a loop's stored checkpoint; 0 without one.
    #[must_use]
    pub fn stored_sequence(&self) -> u64 {
        self.checkpoint.as_ref().map_or(0, Artifact::sequence)
    }

    /// Returns why a loop takes no more commands; `None` while it does.
    #[must_use]
    pub fn loop_ending(&self) -> Option<String> {
        let id = self.id;
        Some(match (&self.stop, &self.phase, &self.failure) {
            (Some(stop), ..) => format!("job {id} was {}", stop.reason),
            _ if !self.is_final() => return None,
            (_, Phase::Failed, Some(failure)) => {
                format!("job {id} has failed: {}", failure.message)
            }
            (_, Phase::Cancelled, _) => format!("job {id} was cancelled"),
            _ => format!("job {id} has ended"),
        })
    }

    /// Returns the named checkpoint from which a script resumes a loop that ends now. `None` after
    /// a regular end or no step, and if the script has used the name.
    pub(in crate::state) fn save_at_early_end(&self, now_ms: u64) -> Option<SavedCheckpoint> {
        if !self.spec.kind().is_scripted()
            || self.stop.as_ref().is_some_and(|stop| !stop.is_early())
        {
            return None;
        }
        let path = SavedPath::new(self.id, SavedKind::Weights, INTERRUPTED).expect("a valid name");
        let checkpoint = self.checkpoint.as_ref().filter(|it| it.step > 0)?;
        let artifact = without_session_state(checkpoint);
        let is_free = self.saves.iter().all(|saved| saved.path != path);
        is_free.then_some(SavedCheckpoint { path, artifact, saved_ms: now_ms, ttl_ms: None })
    }

    /// Returns the files that a name keeps of the stored checkpoint, which must end with `sequence`.
    fn files_to_save(&self, path: &SavedPath, sequence: u64) -> Result<Artifact, String> {
        let stored = self.stored_checkpoint().filter(|it| it.sequence() == sequence);
        let checkpoint = stored.map(without_session_state).ok_or_else(|| {
            format!("`{path}` is not saved: no stored checkpoint ends with command {sequence}")
        })?;
        let adapter = checkpoint.weights(Weights::Latest);
        let adapter =
            adapter.ok_or_else(|| format!("the checkpoint for `{path}` has no weights"))?;
        Ok(if path.kind == SavedKind::Weights { checkpoint } else { adapter })
    }
}

fn without_session_state(checkpoint: &Artifact) -> Artifact {
    let mut checkpoint = checkpoint.clone();
    checkpoint.files.retain(|file| !file.name.is_session_state());
    checkpoint
}

/// Adds a named checkpoint. Naming the same files again is no overwrite.
fn insert(
    saves: &mut Vec<SavedCheckpoint>,
    new: SavedCheckpoint,
    overwrite: bool,
) -> Result<(), Refusal> {
    let path = &new.path;
    if !overwrite && path.find_in(saves).is_ok_and(|old| old.artifact != new.artifact) {
        let why = format!("`{path}` exists; choose another name, overwrite it or delete it");
        return Err(Refusal::Checkpoint(why));
    }
    saves.retain(|old| old.path != *path);
    if saves.len() >= SAVES_MAX {
        return Err(Refusal::Limit(format!(
            "`{path}` is not saved: a job keeps at most {SAVES_MAX} named checkpoints; delete some, \
             or give them `ttl_seconds`"
        )));
    }
    saves.push(new);
    Ok(())
}

impl State {
    /// Iterates over the loops that have neither ended nor been asked to stop.
    pub fn open_loops(&self) -> impl Iterator<Item = &Job> {
        self.index.open_loops.iter().filter_map(|id| self.job(*id))
    }

    /// Returns the commands that stop the loops whose gateways have been absent for too long.
    pub fn abandoned_loops(
        &self,
        mut absent_for: impl FnMut(JobId) -> Duration,
        now_ms: u64,
    ) -> Vec<Command> {
        let stop = |job: &Job| {
            let limit = job.spec.loop_settings()?.disconnect;
            (absent_for(job.id) > limit).then(|| {
                let reason = StopCause::lost_gateway_reason(limit.as_millis() as u64);
                Command::Stop { job: job.id, keep: None, reason, now_ms }
            })
        };
        self.open_loops().filter_map(stop).collect()
    }

    /// Returns the commands that delete expired named checkpoints. Only [measured
    /// time](Self::age_ms) counts.
    #[must_use]
    pub fn expired_saves(&self, now_ms: u64) -> Vec<Command> {
        let has_expired = |job: &&Job| job.saves.iter().any(|saved| self.has_expired(saved));
        let delete =
            |job: &Job| Command::Loop { job: job.id, change: LoopChange::DeleteExpired, now_ms };
        self.jobs().filter(has_expired).map(delete).collect()
    }

    fn has_expired(&self, saved: &SavedCheckpoint) -> bool {
        saved.ttl_ms.is_some_and(|ttl_ms| self.age_ms(saved.saved_ms) > ttl_ms)
    }

    pub(in crate::state) fn change_loop(
        &mut self,
        id: JobId,
        change: LoopChange,
        now_ms: u64,
    ) -> Outcome {
        let job = self.job(id).ok_or(Refusal::UnknownJob(id))?;
        let mut saves = job.saves.clone();
        match change {
            LoopChange::Wake => return self.wake(id),
            LoopChange::Save { path, sequence, ttl_ms, overwrite } => {
                let artifact = job.files_to_save(&path, sequence).map_err(Refusal::Checkpoint)?;
                let new = SavedCheckpoint { path, artifact, saved_ms: now_ms, ttl_ms };
                saves.retain(|saved| !self.has_expired(saved));
                insert(&mut saves, new, overwrite)?;
            }
            LoopChange::SetExpiry { path, ttl_ms } => {
                let found = path.find_in(&saves).map_err(Refusal::UnknownCheckpoint)?;
                let age_ms = self.age_ms(found.saved_ms);
                for saved in saves.iter_mut().filter(|saved| saved.path == path) {
                    saved.ttl_ms = ttl_ms.map(|ms| ms.saturating_add(age_ms));
                }
            }
            LoopChange::Delete { path } => saves.retain(|saved| saved.path != path),
            LoopChange::DeleteExpired => saves.retain(|saved| !self.has_expired(saved)),
        }
        self.change(id, |job| job.saves = saves);
        done(vec![Effect::JobChanged(id), Effect::BlobsReleased(id)])
    }

    /// Queues an idle loop. One that was stopped or cancelled is not paused, and so stays as it is.
    fn wake(&mut self, id: JobId) -> Outcome {
        let is_idle =
            |job: &Job| job.spec.kind().is_scripted() && matches!(job.phase, Phase::Paused { .. });
        if !self.job(id).is_some_and(is_idle) {
            return done(Vec::new());
        }
        self.change(id, |job| job.phase = Phase::Queued);
        done(vec![Effect::JobChanged(id), Effect::Replan])
    }
}
