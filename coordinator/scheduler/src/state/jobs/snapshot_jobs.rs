//! Jobs in a snapshot: a list in the order of their IDs, with each common part of specifications
//! once, before its first job.
//!
//! ```text
//!   [{"common": {"work": …, "inputs": …}}, {"job": {"id": 1, "spec": {"common": 0, …}, …}}, …]
//! ```
//!
//! Earlier snapshots have a map from IDs to whole jobs. Both forms are read one job at a time.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use fleetune_estimate::stored::evaluation::convert_evaluation;
use fleetune_shared::{JobId, JobSpec};
use imbl::OrdMap;
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::stored_spec::{Common, Commons, OwnPart};
use crate::state::{CloneOnWrite, Job, StoredSpec};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Item<C> {
    Common(C),
    Job(Box<Job<OwnPart>>),
}

pub(in crate::state) fn serialize<S: Serializer>(
    jobs: &OrdMap<JobId, CloneOnWrite<Job>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut items = serializer.serialize_seq(None)?;
    let mut positions = BTreeMap::new();
    for job in jobs.values() {
        let next = positions.len();
        let position = *positions.entry(job.spec.common.hash).or_insert(next);
        if position == next {
            items.serialize_element(&Item::Common(&job.spec.common.spec))?;
        }
        let job = Job::clone(job).map_spec(|spec: StoredSpec| spec.into_own(position));
        items.serialize_element(&Item::<()>::Job(Box::new(job)))?;
    }
    items.end()
}

pub(in crate::state) fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Vec<CloneOnWrite<Job>>, D::Error> {
    from.deserialize_any(Jobs)
}

struct Jobs;

impl<'de> Visitor<'de> for Jobs {
    type Value = Vec<CloneOnWrite<Job>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of jobs and their common parts, or a map of jobs")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let (mut jobs, mut commons) = (Vec::new(), Vec::new());
        while let Some(item) = items.next_element::<Item<JobSpec>>()? {
            match item {
                Item::Common(mut spec) => {
                    convert_evaluation(&mut spec);
                    commons.push(Common::new(spec));
                }
                Item::Job(job) => {
                    let Some(common) = commons.get(job.spec.common) else {
                        let (id, position, count) = (job.id, job.spec.common, commons.len());
                        return Err(de::Error::custom(format!(
                            "job {id} refers to common part {position}, but {count} precede it"
                        )));
                    };
                    jobs.push(job.map_spec(|own| StoredSpec::join(own, Arc::clone(common))).into());
                }
            }
        }
        Ok(jobs)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let (mut jobs, mut commons) = (Vec::new(), Commons::default());
        while let Some((_, mut job)) = entries.next_entry::<JobId, Job>()? {
            commons.add(&mut job.spec.common);
            jobs.push(job.into());
        }
        Ok(jobs)
    }
}

impl<S> Job<S> {
    /// Converts the specification, and keeps all other fields.
    fn map_spec<T>(self, convert: impl FnOnce(S) -> T) -> Job<T> {
        Job {
            id: self.id,
            spec: convert(self.spec),
            submitted_ms: self.submitted_ms,
            started_ms: self.started_ms,
            ended_ms: self.ended_ms,
            readers: self.readers,
            attempt: self.attempt,
            phase: self.phase,
            checkpoint: self.checkpoint,
            steps_total: self.steps_total,
            machine_failures: self.machine_failures,
            retry_ms: self.retry_ms,
            avoids: self.avoids,
            failure: self.failure,
            progress: self.progress,
            oom_retry: self.oom_retry,
            attempts: self.attempts,
            gpu_ms_unrecorded: self.gpu_ms_unrecorded,
            caps: self.caps,
            files_removed_ms: self.files_removed_ms,
            removed_parents: self.removed_parents,
            trial: self.trial,
            stop: self.stop,
            resumed_from: self.resumed_from,
            keeps_checkpoint: self.keeps_checkpoint,
            ended_workers: self.ended_workers,
            annotation: self.annotation,
            saves: self.saves,
        }
    }
}
