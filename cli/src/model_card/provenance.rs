//! Provenance of registered versions, from the cards that they keep.

use std::collections::BTreeMap;

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_shared::provenance::{BaseRevision, Provenance, ProvenanceFilter, RunProvenance};
use fleetune_shared::registry::{ModelLine, ModelView, VersionId};

use super::sources::card_of_version;
use crate::Failure;

/// Returns the provenance of each version in a view, by its number.
pub(crate) async fn provenance_of_versions(
    client: &Client,
    view: &ModelView,
) -> Result<BTreeMap<u64, Provenance>, Failure> {
    let mut found = BTreeMap::new();
    for line in &view.versions {
        let id = VersionId { name: view.name.clone(), number: line.number };
        let version = Models(client).version(&id.into()).await?;
        let card = card_of_version(client, &version).await?;
        let provenance = card.map_or_else(|| of_base(&line.base_name), |card| card.provenance());
        found.insert(line.number, provenance);
    }
    Ok(found)
}

/// Describes weights of which only the name of the base is known, if any.
fn of_base(name: &str) -> Provenance {
    let base = (!name.is_empty()).then(|| BaseRevision { name: name.to_owned(), revision: None });
    let own = RunProvenance { bases: Vec::from_iter(base), ..RunProvenance::default() };
    Provenance { own, earlier_stages: Vec::new() }
}

/// Result of a search among the versions of some models.
#[derive(Default)]
pub(crate) struct FoundVersions {
    /// Models that have such a version.
    pub(crate) models: Vec<ModelLine>,
    /// Numbers of the matching versions of each of them, ascending.
    pub(crate) numbers: Vec<Vec<u64>>,
    /// Number of the other versions that list no data file, if the search asks for one.
    pub(crate) without_data: usize,
}

pub(crate) async fn find_versions(
    client: &Client,
    models: Vec<ModelLine>,
    filter: &ProvenanceFilter,
) -> Result<FoundVersions, Failure> {
    let mut found = FoundVersions::default();
    for model in models {
        let view = Models(client).get(&model.name).await?;
        let mut numbers = Vec::new();
        for (number, provenance) in provenance_of_versions(client, &view).await? {
            if filter.passes_model(&provenance) {
                numbers.push(number);
            } else if filter.data.is_some() && provenance.own.data.is_empty() {
                found.without_data += 1;
            }
        }
        if !numbers.is_empty() {
            found.models.push(model);
            found.numbers.push(numbers);
        }
    }
    Ok(found)
}
