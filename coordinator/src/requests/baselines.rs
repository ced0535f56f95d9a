//! Reading of the baselines of a comparison's test scores.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_analysis::score::Score;
use fleetune_scheduler::compare::baselines::{BaselineFiles, StoredBase};
use fleetune_scheduler::compare::study::{Baseline, TestSet};
use fleetune_shared::ArtifactFile;
use fleetune_shared::score_marks::ScoreMarks;
use serde::de::DeserializeOwned;
use serde_json::Map;

use super::answers::{AnswerFiles, with_answers};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Returns the test sets with their baselines. Those that cannot be read get a warning.
pub(crate) async fn test_sets(
    coordinator: &Arc<Coordinator>,
    planned: Vec<BaselineFiles>,
    warnings: &mut Vec<String>,
) -> Vec<TestSet> {
    let mut sets = Vec::new();
    for files in planned {
        let mut set = files.set.clone();
        match with_answers(coordinator, move |stored| read(stored, files)).await {
            Ok(baselines) => set.baselines.extend(baselines),
            Err(error) => warnings.push(format!("baselines on {} are missing: {error}", set.name)),
        }
        set.baselines
            .sort_by_cached_key(|it| (it.values.is_empty(), it.name.len(), it.name.clone()));
        sets.push(set);
    }
    sets
}

fn read(stored: &AnswerFiles, files: BaselineFiles) -> Result<Vec<Baseline>, Error> {
    let mut all = Vec::new();
    for StoredBase { mut baseline, scores, marks } in files.bases {
        if let Some(file) = &scores {
            baseline.scores = read_json(stored, file)?;
        }
        if let Some(file) = &marks {
            let ScoreMarks { result, base, .. } = read_json(stored, file)?;
            baseline.marks.extend(if scores.is_some() { base } else { result });
        }
        all.push(baseline);
    }
    let Some((evaluation, file)) = files.answers else { return Ok(all) };
    let answers = stored.index(&file)?;
    let mut trivial: BTreeMap<String, BTreeMap<String, f64>> = BTreeMap::new();
    for score in Score::all(&answers) {
        for it in score.baselines() {
            // With the classes as choices, the commonest choice is the commonest answer.
            let name = it.name.replace("_choice", "_answer").replace('_', " ");
            let scores = trivial.entry(name).or_default();
            let best = scores.entry(score.name().to_owned()).or_insert(it.value);
            *best = best.max(it.value);
        }
    }
    let row = |(name, scores)| Baseline::new(name, Map::new(), evaluation, scores);
    all.extend(trivial.into_iter().map(row));
    Ok(all)
}

fn read_json<T: DeserializeOwned>(stored: &AnswerFiles, file: &ArtifactFile) -> Result<T, Error> {
    serde_json::from_reader(stored.open(file)?)
        .map_err(|why| Error::Invalid(format!("{}: {why}", file.name)))
}
