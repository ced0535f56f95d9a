//! Warning about scores that a later evaluation of the same weights has replaced.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::JobId;

use super::comparable::{EvaluationJob, name_jobs};

/// Returns a warning if a shown score hides another value. The evaluations are oldest first, each
/// with the job that it has scored.
pub(super) fn replaced_warning<'a>(
    evaluations: impl Iterator<Item = (JobId, &'a EvaluationJob)>,
) -> Option<String> {
    let mut cells: BTreeMap<_, Vec<(JobId, f64)>> = BTreeMap::new();
    for (model, job) in evaluations {
        for (score, value) in job.scores().filter(|(_, value)| value.is_finite()) {
            let cell = (model, job.evaluation.column_hashes(), score);
            cells.entry(cell).or_default().push((job.job.id, *value));
        }
    }
    let (mut models, mut shown, mut hidden) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for ((model, ..), mut values) in cells {
        let Some((newest, value)) = values.pop() else { continue };
        for (earlier, _) in values.into_iter().filter(|(_, other)| *other != value) {
            models.insert(model);
            shown.insert(newest);
            hidden.insert(earlier);
        }
    }
    let example = *hidden.last()?;
    let [models, shown, hidden] = [models, shown, hidden].map(|it| name_jobs(&Vec::from_iter(it)));
    Some(format!(
        "repeated evaluations of {models} differ; the newest scores ({shown}) replace those of \
         {hidden}, see `fleetune job show {example}`"
    ))
}
