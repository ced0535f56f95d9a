//! Agents from which a job's inputs can be fetched.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::{AgentName, Source};

use crate::Liveness;
use crate::state::{Job, State};

/// Maximum number of agents per blob. More would hardly be faster.
const AGENTS_MAX: usize = 4;

/// Returns connected agents that share inputs of the job, except `reader`. The order rotates with
/// the job and the attempt, to spread the load.
#[must_use]
pub fn sources(state: &State, liveness: &Liveness, job: &Job, reader: &AgentName) -> Vec<Source> {
    let mut found: BTreeMap<&AgentName, Source> = BTreeMap::new();
    let blobs: BTreeSet<_> = job.spec.inputs().iter().map(|input| input.file.blob).collect();
    for blob in blobs {
        let holders = state.caches().get(&blob).into_iter().flatten();
        let mut sharing: Vec<_> = holders
            .filter(|agent| *agent != reader && liveness.is_connected(agent))
            .filter_map(|agent| Some((agent, state.agent(agent)?.offer.share.as_ref()?)))
            .collect();
        if sharing.is_empty() {
            continue;
        }
        let first = (job.id.0 + u64::from(job.attempt.0)) % sharing.len() as u64;
        sharing.rotate_left(first as usize);
        for (agent, address) in sharing.into_iter().take(AGENTS_MAX) {
            let source = found.entry(agent).or_insert_with(|| Source {
                agent: agent.clone(),
                address: address.clone(),
                blobs: BTreeSet::new(),
            });
            source.blobs.insert(blob);
        }
    }
    found.into_values().collect()
}
