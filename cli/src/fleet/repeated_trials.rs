//! Jobs that repeat the lost trials of a sweep.

use std::collections::BTreeMap;

use fleetune_proto::Client;
use fleetune_shared::view::JobView;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{JobId, job_ranges};

use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Says of each new job that repeats a trial whether it fills it. `new` has one for each of `earlier`.
pub(crate) async fn note_repeated_trials(
    client: &Client,
    earlier: &[JobView],
    new: &[JobId],
    output: &Output,
) -> Result<(), Failure> {
    let mut by_sweep: BTreeMap<&str, Vec<JobId>> = BTreeMap::new();
    for (job, id) in earlier.iter().zip(new) {
        if let Some(sweep) = &job.sweep {
            by_sweep.entry(sweep.as_str()).or_default().push(*id);
        }
    }
    for (sweep, mut ids) in by_sweep {
        let losses = client.sweep_with(sweep, Importances::Omitted).await?.losses;
        for repeat in losses.repeats {
            let Some(index) = ids.iter().position(|id| *id == repeat.job) else { continue };
            let (id, trial) = (ids.remove(index), repeat.trial + 1);
            match repeat.warning(sweep) {
                Some(warning) => output.warn(&sanitize_line(&warning)),
                None => output.note(&sanitize_line(&format!(
                    "job {id} fills trial {trial} of `{sweep}`: the sweep ranks this job in that \
                     trial's place, and does not prune it"
                ))),
            }
        }
        if !ids.is_empty() {
            output.warn(&sanitize_line(&format!(
                "`{sweep}` does not rank job {}: a retry replaces a trial only if the sweep's \
                 owner submits it",
                job_ranges(&ids)
            )));
        }
    }
    Ok(())
}
