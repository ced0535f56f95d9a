//! Check of a submission's stored files before it is queued.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use fleetune_shared::recipe::keys::Key;
use fleetune_shared::{Artifact, BasicError, JobSpec};
use serde_json::json;
use tokio::time::timeout;

use super::admission::Valid;
use super::caller::Caller;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::preflight::{Preflights, Verdict};
use crate::tasks::spawn_blocking;
use crate::unconfined::other_submitter;

/// Time that a request waits for its turn, and time for its check. Their sum is less than a client
/// waits for a reply.
pub const TURN_WITHIN: Duration = Duration::from_secs(5);
pub const CHECK_WITHIN: Duration = Duration::from_secs(20);

/// Returns an error if the files of a job would make its trainer fail, and adds the warnings about
/// them to `found`.
///
/// Returns a warning for the user if the check has not come to an end. Nothing is then known against
/// the jobs, and a small coordinator must not keep large data from the fleet.
pub(super) async fn require(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    valid: &Valid,
    found: &mut BTreeSet<String>,
) -> Result<Option<String>, Error> {
    let Some(preflights) = coordinator.preflights.as_ref().filter(|_| caller.wants_preflight())
    else {
        return Ok(None);
    };
    let parts = || valid.parts.iter().filter(|part| part.has_all_inputs);
    let specs = valid.jobs().iter().chain(parts().flat_map(|part| &part.jobs)).cloned().collect();
    let checkpoint = valid.resumed().map(|(_, checkpoint)| checkpoint.clone());
    let why = check_in_turn(coordinator, preflights, caller, specs, checkpoint, found).await?;
    let omitted = parts().find(|part| part.omitted > 0);
    let omitted =
        omitted.map(|it| format!("it leaves out {} trials of {}", it.omitted, it.subject));
    Ok(why.or(omitted).map(|why| {
        tracing::warn!(%caller, why, "a preflight did not end");
        format!(
            "the coordinator could not finish its check of the files, so a mistake in them shows \
             only when the job starts: {why}"
        )
    }))
}

/// Checks the jobs that have not passed before. Returns why that did not end, if so.
async fn check_in_turn(
    coordinator: &Arc<Coordinator>,
    preflights: &Preflights,
    caller: &Caller,
    specs: Vec<JobSpec>,
    checkpoint: Option<Artifact>,
    found: &mut BTreeSet<String>,
) -> Result<Option<String>, Error> {
    let resumed = checkpoint.clone();
    let jobs = specs.into_iter().map(move |spec| (fingerprint(&spec, resumed.as_ref()), spec));
    let mut jobs: Vec<_> = spawn_blocking(|| jobs.collect()).await?;
    let mut fingerprints = HashSet::new();
    let mut is_new = |job: &blake3::Hash| {
        let warnings = preflights.passed(job);
        found.extend(warnings.iter().flatten().cloned());
        warnings.is_none()
    };
    jobs.retain(|(it, _)| fingerprints.insert(*it) && is_new(it));
    if jobs.is_empty() {
        return Ok(None);
    }
    let turn = timeout(TURN_WITHIN, preflights.limiter.wait(caller.to_string())).await;
    let _turn = turn.map_err(|_| Error::Busy)?;
    // The turn before may have been for the same jobs.
    jobs.retain(|(it, _)| is_new(it));
    if jobs.is_empty() {
        return Ok(None);
    }
    let (fingerprints, specs): (Vec<_>, _) = jobs.into_iter().unzip();
    let checked = check(coordinator, preflights, specs, checkpoint);
    let why = match timeout(CHECK_WITHIN, checked).await.ok().transpose()? {
        Some(Ok(warnings)) => {
            found.extend(warnings.iter().flatten().cloned());
            preflights.remember(fingerprints.into_iter().zip(warnings).collect());
            return Ok(None);
        }
        Some(Err(BasicError::Input(mistake))) => return Err(Error::Invalid(mistake)),
        Some(Err(error)) => error.to_string(),
        None => format!("it takes more than {} s", CHECK_WITHIN.as_secs()),
    };
    Ok(Some(why))
}

/// Brings the files of jobs to this member, and returns the outcome of their check. The outer error
/// is for a file that the fleet lacks.
async fn check(
    coordinator: &Arc<Coordinator>,
    preflights: &Preflights,
    specs: Vec<JobSpec>,
    checkpoint: Option<Artifact>,
) -> Result<Verdict, Error> {
    let inputs = specs.iter().flat_map(|spec| &spec.inputs).map(|input| &input.file);
    let files: Vec<_> = inputs.chain(checkpoint.iter().flat_map(|it| &it.files)).cloned().collect();
    let blobs: HashSet<_> = files.iter().map(|file| (file.blob, file.bytes.0)).collect();
    let _pinned = coordinator.require_copies(files).await?;
    // A new leader may still lack what the other members have. Jobs also run without its copy.
    loop {
        match coordinator.hold(blobs.iter().copied().collect()).await {
            Ok(true) => break,
            Ok(false) => {}
            Err(status) => return Ok(Err(BasicError::machine(status.message()))),
        }
    }
    let may_lack_sandbox = coordinator.state(|state| other_submitter(state).is_none());
    Ok(preflights.run(coordinator.blobs.clone(), specs, checkpoint, may_lack_sandbox).await)
}

/// Returns a hash that jobs share if their checks have the same outcome.
fn fingerprint(spec: &JobSpec, checkpoint: Option<&Artifact>) -> blake3::Hash {
    let work = match (spec.recipe(), checkpoint) {
        (Some(recipe), None) => json!(recipe.keys().values_of(Key::affects_check)),
        _ => json!(spec.work),
    };
    blake3::hash(json!([work, spec.inputs, checkpoint]).to_string().as_bytes())
}
