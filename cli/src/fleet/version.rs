//! Versions of registered models that a command names.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_shared::registry::{ModelRef, VersionDetails};
use fleetune_shared::view_query::Candidates;
use fleetune_shared::{JobRef, RefPrecedence};

use super::resolver::{Selected, resolve, tell};
use super::user::fleet_user;
use crate::Failure;

/// Version that a command has found.
pub(crate) type Version = Arc<VersionDetails>;

/// Returns the version that a reference meant when this command first asked, and names it unless the
/// reference has its number. A command reads a name several times, while its alias may move.
pub(crate) async fn find_version(
    client: &Client,
    reference: &ModelRef,
) -> Result<Version, Failure> {
    static FOUND: Mutex<BTreeMap<(String, ModelRef), Version>> = Mutex::new(BTreeMap::new());
    let found = || FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (client.addresses().join(","), reference.clone());
    let known = found().get(&key).cloned();
    if let Some(version) = known {
        return Ok(version);
    }
    let version = Arc::new(Box::pin(Models(client).version(reference)).await?);
    let version = Arc::clone(found().entry(key).or_insert(version));
    if reference.fixed().is_none() {
        tell(&format!("{reference} is version {}", version.id.number));
    }
    Ok(version)
}

/// Returns the version for an argument that may also be the name of a job; `None` unless the text begins
/// with `model:`, and the user has no job or sweep of that very name.
pub(crate) async fn version_unless_job(
    client: &Client,
    text: &str,
) -> Result<Option<Version>, Failure> {
    match reference_unless_job(client, text).await? {
        Some(reference) => find_version(client, &reference).await.map(Some),
        None => Ok(None),
    }
}

/// Returns the reference that [`version_unless_job`] looks up.
pub(crate) async fn reference_unless_job(
    client: &Client,
    text: &str,
) -> Result<Option<ModelRef>, Failure> {
    let Some(reference) = ModelRef::prefixed(text) else { return Ok(None) };
    let Ok(job) = text.parse::<JobRef>() else { return Ok(Some(reference?)) };
    let found = Box::pin(resolve(client, &job, RefPrecedence::Job, Candidates::All)).await?;
    let is_own_work = match found.map(|it| it.selected) {
        // Anybody can give a sweep this name.
        Some(Selected::Sweep(sweep)) => sweep.user == fleet_user(client).await?,
        other => other.is_some(),
    };
    Ok(if is_own_work { None } else { Some(reference?) })
}

/// Does the same as [`version_unless_job`] for the version in a text such as `base:model:qtype@2`.
pub(crate) async fn version_of_base(
    client: &Client,
    text: &str,
) -> Result<Option<Version>, Failure> {
    match text.split_once(':').filter(|_| ModelRef::of_base(text).is_some()) {
        Some((_, version)) => version_unless_job(client, version).await,
        None => Ok(None),
    }
}
