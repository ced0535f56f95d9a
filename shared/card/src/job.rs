//! Card of a job's weights. It is derived and never stored, so results of all releases have one.

use std::collections::BTreeSet;

use fleetune_shared::internal::JobKind;
use fleetune_shared::view::JobView;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, Input, InputRole, InputSlot, JobId, Recipe, ResultScores,
    StepMetrics, TrainSummary, Weights,
};

use crate::card::{Evaluation, HashedFile, ModelCard, ResultFiles};
use crate::training::{hashed, is_weights};

/// Number of a job's newest evaluations that are searched.
const EVALUATIONS_MAX: usize = 50;
/// Size above which a file is not read.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A fleet as one reader sees it.
pub trait Jobs: Sync {
    /// Error of a request.
    type Error;
    /// Returns those of these jobs that exist, and that the reader may read, in the same order.
    fn readable(
        &self,
        ids: Vec<JobId>,
    ) -> impl Future<Output = Result<Vec<JobView>, Self::Error>> + Send;
    /// Returns the metrics of a readable job.
    fn steps(
        &self,
        id: JobId,
    ) -> impl Future<Output = Result<Vec<StepMetrics>, Self::Error>> + Send;
    /// Returns a small file of a readable job.
    fn read(
        &self,
        file: &ArtifactFile,
    ) -> impl Future<Output = Result<Vec<u8>, Self::Error>> + Send;
}

impl ModelCard {
    /// Describes the result of a job, or `weights` from its checkpoint.
    ///
    /// # Errors
    /// Those of `jobs`.
    pub async fn of_job<J: Jobs>(
        jobs: &J,
        job: &JobView,
        weights: &Artifact,
    ) -> Result<Self, J::Error> {
        let mut card = if JobKind::named(&job.kind).merges() {
            of_merge(jobs, job).await?
        } else {
            of_training(jobs, job, &weights.files).await?
        };
        card.add_evaluations(jobs, job, &weights.files).await?;
        let mut files = ResultFiles::default();
        for (name, is_read) in ResultFiles::WANTED {
            if is_read {
                files.0.extend(read(jobs, weights, name).await?.map(|content| (name, content)));
            } else if weights.files.iter().any(|file| file.name.as_str() == name) {
                files.0.insert(name, Vec::new());
            }
        }
        Ok(card.with_files(weights.kind == ArtifactKind::Adapter, &files))
    }

    /// Adds the newest evaluation of exactly these weights on each set of rows.
    async fn add_evaluations<J: Jobs>(
        &mut self,
        jobs: &J,
        job: &JobView,
        weights: &[ArtifactFile],
    ) -> Result<(), J::Error> {
        let newest = job.evaluations.iter().rev().take(EVALUATIONS_MAX).copied().collect();
        let (later, mut seen) = (jobs.readable(newest).await?, BTreeSet::new());
        for JobView { inputs, summary, artifact, .. } in later {
            let is_data = |input: &&Input| input.role == InputRole::Data;
            let Some((summary, rows)) = summary.zip(inputs.iter().filter(is_data).find_map(hashed))
            else {
                continue;
            };
            let is_of_weights =
                has_weights(&Vec::from_iter(inputs.iter().map(|it| it.file.clone())), weights);
            let data = Vec::from_iter(inputs.iter().filter(is_data).map(|it| it.file.blob));
            if summary.results.is_empty() || !is_of_weights || !seen.insert(data) {
                continue;
            }
            let base = match &artifact {
                Some(report) => read(jobs, report, Artifact::BASE_RESULTS).await?,
                None => None,
            };
            let has_options = inputs.iter().any(|it| it.slot() == InputSlot::EvalOptions);
            let options = if has_options { ", with options" } else { "" };
            let plural = if summary.rows == 1 { "" } else { "s" };
            let evaluation = Evaluation {
                rows: format!("{} ({} row{plural}{options})", rows.name, summary.rows),
                result: summary.results,
                before: base.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default(),
                is_continued: false,
            };
            self.evaluations.extend(evaluation.finite());
            self.inputs.push(HashedFile { role: "evaluation".into(), ..rows });
        }
        Ok(())
    }
}

async fn of_training<J: Jobs>(
    jobs: &J,
    job: &JobView,
    weights: &[ArtifactFile],
) -> Result<ModelCard, J::Error> {
    // The private keys of a later version's recipe are unknown.
    let Ok(recipe) = serde_json::from_str::<Recipe>(&job.recipe_json) else {
        return Ok(of_inputs(job));
    };
    let card = ModelCard::of_training(&recipe, &job.inputs);
    let Some(scores) = scores_of(job, weights) else { return Ok(card) };
    Ok(card.with_scores(scores, &jobs.steps(job.id).await?))
}

/// Returns the step of weights with the scores in the job's totals; `None` if the job has replaced them.
fn scores_of(job: &JobView, weights: &[ArtifactFile]) -> Option<ResultScores> {
    let is_same = |own: &Artifact| has_weights(&own.files, weights);
    if job.artifact.as_ref().is_some_and(is_same) {
        return job.result_scores();
    }
    let mut saved =
        [Weights::Best, Weights::Latest].into_iter().filter_map(|it| job.weights(Some(it)));
    let steps = saved.find(is_same)?.step;
    Some(ResultScores::of(&TrainSummary { steps, ..TrainSummary::default() }, false, None))
}

async fn of_merge<J: Jobs>(jobs: &J, job: &JobView) -> Result<ModelCard, J::Error> {
    let parents = job.lineage.as_ref().map(|it| it.parents.clone()).unwrap_or_default();
    let (parents, mut card) = (jobs.readable(parents).await?, of_inputs(job));
    if let Some(parent) = parents.first() {
        let adapter = job.inputs.iter().filter(|input| input.role == InputRole::Adapter);
        let adapter = Vec::from_iter(adapter.map(|input| input.file.clone()));
        card = of_training(jobs, parent, &adapter).await?;
    }
    card.merge.insert("method".into(), "merge".into());
    Ok(card.after_merge())
}

fn of_inputs(job: &JobView) -> ModelCard {
    ModelCard { inputs: job.inputs.iter().filter_map(hashed).collect(), ..ModelCard::default() }
}

/// Returns whether `files` have all tensors of `weights`.
fn has_weights(files: &[ArtifactFile], weights: &[ArtifactFile]) -> bool {
    let mut tensors = weights.iter().filter(|file| is_weights(file.name.as_str()));
    tensors.all(|wanted| files.iter().any(|file| file.blob == wanted.blob))
}

async fn read<J: Jobs>(jobs: &J, from: &Artifact, name: &str) -> Result<Option<Vec<u8>>, J::Error> {
    let file =
        from.files.iter().find(|it| it.name.as_str() == name && it.bytes.0 <= FILE_BYTES_MAX);
    let Some(file) = file else { return Ok(None) };
    jobs.read(file).await.map(Some)
}
