//! Facts for cards, from the fleet and from folders.

use std::fs;
use std::path::Path;

use fleetune_card::card::wanted_files;
use fleetune_card::job::{JobSource, job_card, job_provenance, scored_ancestor};
use fleetune_card::merge::parents;
use fleetune_card::{ModelCard, ResultFiles};
use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_shared::provenance::Provenance;
use fleetune_shared::registry::VersionDetails;
use fleetune_shared::view::JobView;
use fleetune_shared::{ArtifactFile, BlobHash, InputRole, JobId, StepMetrics};

use super::folder::read_card;
use crate::Failure;
use crate::fleet::{JobWeights, checkpoint_maker_of, if_present, maker_of, merges_of, read_stored};

struct Fleet<'a>(&'a Client);

impl JobSource for Fleet<'_> {
    type Error = Failure;

    async fn readable(&self, ids: Vec<JobId>) -> Result<Vec<JobView>, Failure> {
        Ok(self.0.readable_jobs(&ids).await?)
    }

    async fn maker(&self, files: Vec<BlobHash>, before: JobId) -> Result<Option<JobId>, Failure> {
        match maker_of(self.0, &files, before).await? {
            None => checkpoint_maker_of(self.0, &files, before).await,
            found => Ok(found),
        }
    }

    async fn merges(&self, adapter: JobId) -> Result<Vec<JobId>, Failure> {
        merges_of(self.0, adapter).await
    }

    async fn steps(&self, id: JobId) -> Result<Vec<StepMetrics>, Failure> {
        Ok(self.0.metrics(id).await?)
    }

    async fn read(&self, file: &ArtifactFile) -> Result<Vec<u8>, Failure> {
        read_stored(self.0, file).await
    }

    async fn registered(&self, files: Vec<BlobHash>) -> Result<Option<ModelCard>, Failure> {
        match Models(self.0).with_files(files).await? {
            Some(version) => card_of_version(self.0, &version).await,
            None => Ok(None),
        }
    }
}

/// Returns the card that a version keeps; `None` if its weights had none.
pub(crate) async fn card_of_version(
    client: &Client,
    version: &VersionDetails,
) -> Result<Option<ModelCard>, Failure> {
    let Some(file) = &version.version.card else { return Ok(None) };
    let card = read_stored(client, file).await.and_then(|text| {
        serde_json::from_slice(&text)
            .map_err(|why| Failure::new("input", why.to_string()).hint("upgrade this program"))
    });
    card.map_err(|failure| failure.reworded(|why| format!("the card of {}: {why}", version.id)))
}

pub(crate) async fn card_of_job(
    client: &Client,
    weights: &JobWeights,
) -> Result<ModelCard, Failure> {
    Box::pin(job_card(&Fleet(client), &weights.job, &weights.artifact)).await
}

/// Returns the provenance of a job, and the failure that has left it without earlier stages.
pub(crate) async fn provenance_of_job(
    client: &Client,
    job: &JobView,
) -> (Provenance, Option<Failure>) {
    Box::pin(job_provenance(&Fleet(client), job)).await
}

/// Returns the earlier job whose scoring `job` inherits.
pub(crate) async fn scored_ancestor_of(
    client: &Client,
    job: &JobView,
) -> Result<Option<JobView>, Failure> {
    Box::pin(scored_ancestor(&Fleet(client), job)).await
}

/// Describes the merge in `folder`. `adapters` are the cards of its adapters, in their order.
pub(crate) fn card_of_merge(
    folder: &Path,
    adapters: Vec<ModelCard>,
    is_adapter: bool,
) -> Result<ModelCard, Failure> {
    let path = folder.join("origin.json");
    let first = adapters.first().cloned().unwrap_or_default();
    let read = fs::read(&path)
        .and_then(|origin| Ok((ModelCard::of_merge(&origin, first)?, parents(&origin)?)));
    let (mut card, parents) = read.map_err(|error| Failure::io(&path, &error))?;
    let mut adapters = adapters.into_iter();
    for parent in parents {
        let made = match parent.link.role {
            InputRole::Adapter => adapters.next(),
            _ if Path::new(&parent.name).is_dir() => read_card(Path::new(&parent.name))?,
            _ => None,
        };
        if let Some(made) = made {
            card.add_stage(&parent.link.content, made);
        }
    }
    card_of_folder(folder, card, is_adapter)
}

/// Completes a card by the files of its result.
pub(crate) fn card_of_folder(
    folder: &Path,
    card: ModelCard,
    is_adapter: bool,
) -> Result<ModelCard, Failure> {
    let mut files = ResultFiles::default();
    for (name, is_read) in wanted_files() {
        let path = folder.join(name);
        let content = if is_read { fs::read(&path) } else { path.metadata().map(|_| Vec::new()) };
        files.0.extend(if_present(&path, content)?.map(|content| (name, content)));
    }
    Ok(card.with_files(is_adapter, &files))
}
