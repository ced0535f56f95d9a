//! Results and registered versions of the fleet as adapters of a server, read with the user's login.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_serve::{AdapterFiles, AdapterSource, ApiError, Lookup};
use fleetune_shared::registry::ModelRef;
use fleetune_shared::{ArtifactKind, JobRef};
use tokio::sync::OnceCell;

use crate::Failure;
use crate::context::Context;
use crate::fleet::Selector;
use crate::limits::ANSWER_LIFE;
use crate::recipe::{fetch_result, fetch_weights, is_fetched, result_folder};

/// Result of a search, with the time at which it ended.
type Found = (Result<AdapterFiles, ApiError>, Instant);

pub(super) struct FleetResults {
    fleet: Arc<Fleet>,
    /// Searches that run or have just ended. Requests for one name share a search.
    searches: Mutex<HashMap<String, Arc<OnceCell<Found>>>>,
}

/// Meaning of a request's `model`.
enum Named {
    Job(Selector),
    Version(ModelRef),
}

struct Fleet {
    context: Context,
    /// Connected for the first name, because a server needs no fleet otherwise.
    client: OnceCell<Client>,
    /// Held during a download, because two names may mean one result.
    download: tokio::sync::Mutex<()>,
}

impl FleetResults {
    pub(super) fn new(context: Context) -> Self {
        let fleet =
            Fleet { context, client: OnceCell::new(), download: tokio::sync::Mutex::default() };
        Self { fleet: Arc::new(fleet), searches: Mutex::default() }
    }

    fn search(&self, name: &str) -> Arc<OnceCell<Found>> {
        let mut searches = self.searches.lock().unwrap_or_else(PoisonError::into_inner);
        searches.retain(|_, search| match search.get() {
            Some((_, ended)) => ended.elapsed() < ANSWER_LIFE,
            None => Arc::strong_count(search) > 1,
        });
        searches.entry(name.to_owned()).or_default().clone()
    }
}

impl AdapterSource for FleetResults {
    fn find(&self, name: &str) -> Option<Lookup> {
        let result = match (JobRef::prefixed(name), ModelRef::prefixed(name)) {
            (Some(job), _) => job.map(Selector::of_result).map(Named::Job).map_err(Failure::from),
            // `model:job:7` is a job's adapter on a base that is named `model`.
            (_, version) => Ok(Named::Version(version?.ok()?)),
        };
        let (fleet, search, name) = (self.fleet.clone(), self.search(name), name.to_owned());
        // If this request hangs up, the next one for the name resumes the download.
        let run = Box::pin(async move { (fleet.files(&name, result).await, Instant::now()) });
        Some(Box::pin(async move { search.get_or_init(|| run).await.0.clone() }))
    }

    fn is_hidden_by_folder(&self, name: &str) -> bool {
        ModelRef::prefixed(name).is_some()
    }
}

impl Fleet {
    async fn files(
        &self,
        name: &str,
        result: Result<Named, Failure>,
    ) -> Result<AdapterFiles, ApiError> {
        let failed = |failure| to_api_error(name, failure);
        let result = result.map_err(failed)?;
        let client =
            self.client.get_or_try_init(async || self.context.client()).await.map_err(failed)?;
        let (artifact, of_job) = match result {
            Named::Job(job) => {
                let weights = job.weights(client, None).await.map_err(failed)?;
                (weights.files(), Some(weights))
            }
            // A server asks anew, since the alias may have moved.
            Named::Version(reference) => {
                let found = Models(client).version(&reference).await;
                (found.map_err(|error| failed(error.into()))?.version.weights.artifact(), None)
            }
        };
        if artifact.kind != ArtifactKind::Adapter {
            return Err(ApiError::invalid_adapter(format!("the result of `{name}` is no adapter")));
        }
        let mut folder = result_folder(&artifact).map_err(failed)?;
        if !is_fetched(&artifact, &folder) {
            let _turn = self.download.lock().await;
            let fetched = match of_job {
                Some(weights) => fetch_weights(client, weights, &self.context.output).await,
                None => fetch_result(client, &artifact, &self.context.output).await,
            };
            folder = fetched.map_err(failed)?;
        }
        // The folder is named for its content.
        Ok(AdapterFiles { key: folder.to_string_lossy().into_owned(), folder })
    }
}

fn to_api_error(name: &str, failure: Failure) -> ApiError {
    match failure {
        Failure::Error(report)
            if ["not_found", "usage", "invalid", "denied"].contains(&report.code) =>
        {
            ApiError::model_not_found(name, report.message)
        }
        Failure::Error(report) => {
            ApiError::unavailable(format!("fetching `{name}`: {}", report.message))
        }
        _ => ApiError::unavailable(format!("fetching `{name}` was interrupted")),
    }
}
