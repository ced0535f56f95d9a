//! Card of a job's weights. It is derived and never stored, so results of all releases have one.

use std::collections::{BTreeSet, VecDeque};

use fleetune_shared::conditions::{Conditions, differences};
use fleetune_shared::earlier_stage::{job_number_in, weights_among};
use fleetune_shared::ending::Ending;
use fleetune_shared::inputs::InputKind;
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::provenance::Provenance;
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::score_rules::rules_beside;
use fleetune_shared::view::JobView;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, InputRole, JobId, Recipe, ResultScores,
    StepMetrics, TrainSummary, Weights,
};

use crate::card::{
    Evaluation, HashedFile, ModelCard, ResultFiles, STAGES_MAX, Stage, Trial, marks_in,
    wanted_files,
};
use crate::reference::{Link, references};
use crate::source::{is_weights, last_part};
use crate::training::hashed;

/// Number of a job's newest evaluations that are searched.
const EVALUATIONS_MAX: usize = 50;
/// Number of an adapter's newest merges whose evaluations are searched.
const MERGES_MAX: usize = 8;
/// Size above which a file is not read.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A fleet as one reader sees it.
pub trait JobSource: Sync {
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
    /// Returns the newest readable job before `before` whose stored result has all these files, or
    /// else one whose checkpoint has them.
    fn maker(
        &self,
        files: Vec<BlobHash>,
        before: JobId,
    ) -> impl Future<Output = Result<Option<JobId>, Self::Error>> + Send;
    /// Returns the readable jobs whose stored result is a merge of a job's adapter, newest first.
    fn merges(
        &self,
        adapter: JobId,
    ) -> impl Future<Output = Result<Vec<JobId>, Self::Error>> + Send;
    /// Returns the card of a registered version whose weights have all these files.
    fn registered(
        &self,
        files: Vec<BlobHash>,
    ) -> impl Future<Output = Result<Option<ModelCard>, Self::Error>> + Send;
}

/// Result that a job has used, and whose own job is still to be found.
#[derive(Clone)]
struct UsedResult {
    user: JobId,
    link: Link,
    /// Files of the link among the inputs of `user`.
    files: Vec<ArtifactFile>,
    /// Its job, if `user` names that by number.
    number: Option<JobId>,
}

impl UsedResult {
    /// Returns the earlier job that made it, if that is readable.
    async fn maker<J: JobSource>(&self, jobs: &J) -> Result<Option<JobView>, J::Error> {
        let id = match self.number {
            _ if self.link.content.is_empty() => None,
            Some(id) => Some(id),
            None => jobs.maker(Vec::from_iter(self.link.content.clone()), self.user).await?,
        };
        let Some(id) = id.filter(|id| *id < self.user) else { return Ok(None) };
        Ok(jobs.readable(vec![id]).await?.pop())
    }

    /// Returns the stages on the card of a registered version with these weights, the earliest first.
    async fn registered_stages<J: JobSource>(&self, jobs: &J) -> Result<Vec<Stage>, J::Error> {
        let (content, mut chain) = (&self.link.content, ModelCard::default());
        if self.link.role != InputRole::Data
            && !content.is_empty()
            && let Some(card) = jobs.registered(Vec::from_iter(content.clone())).await?
        {
            chain.add_stage(content, card);
        }
        Ok(chain.stages)
    }
}

/// Describes the result of a job, or `weights` from its checkpoint.
///
/// # Errors
/// Those of `jobs`.
pub async fn job_card<J: JobSource>(
    jobs: &J,
    job: &JobView,
    weights: &Artifact,
) -> Result<ModelCard, J::Error> {
    let (mut card, used) = of_stage(jobs, job, &weights.files).await?;
    card.stages = earlier_stages(jobs, used, StageScores::Read).await?;
    if !card.merge.is_empty() {
        card = with_adapter(card);
    } else if weights.kind == ArtifactKind::Adapter {
        card.add_merged_evaluations(jobs, job, &weights.files).await?;
    }
    let mut files = ResultFiles::default();
    for (name, is_read) in wanted_files() {
        if is_read {
            files.0.extend(read(jobs, weights, name).await?.map(|content| (name, content)));
        } else if weights.files.iter().any(|file| file.name.as_str() == name) {
            files.0.insert(name, Vec::new());
        }
    }
    Ok(card.with_files(weights.kind == ArtifactKind::Adapter, &files))
}

/// Returns what a job's result is made from, also before it exists and after its files are removed.
/// With an error of `jobs`, the value has only what the job itself records.
pub async fn job_provenance<J: JobSource>(
    jobs: &J,
    job: &JobView,
) -> (Provenance, Option<J::Error>) {
    let (mut card, used) = described(job);
    match earlier_stages(jobs, used, StageScores::Skipped).await {
        Ok(stages) => card.stages = stages,
        Err(error) => return (card.provenance(), Some(error)),
    }
    if !card.merge.is_empty() {
        card = with_adapter(card);
    }
    (card.provenance(), None)
}

impl ModelCard {
    /// Adds the evaluations of the newest merge of exactly these weights that has any.
    async fn add_merged_evaluations<J: JobSource>(
        &mut self,
        jobs: &J,
        job: &JobView,
        weights: &[ArtifactFile],
    ) -> Result<(), J::Error> {
        let mut newest = jobs.merges(job.id).await?;
        newest.truncate(MERGES_MAX);
        let merges = jobs.readable(newest).await?;
        for merge in &merges {
            let Some(model) = &merge.artifact else { continue };
            let mut merged = Self::default();
            if has_weights(&input_files(merge), weights) {
                merged.add_evaluations(jobs, merge, &model.files).await?;
            }
            if !merged.evaluations.is_empty() {
                self.merged_evaluations = merged.evaluations;
                self.add_inputs(merged.inputs);
                break;
            }
        }
        Ok(())
    }

    fn add_inputs(&mut self, inputs: Vec<HashedFile>) {
        for input in inputs {
            if !self.inputs.contains(&input) {
                self.inputs.push(input);
            }
        }
    }

    /// Adds the evaluations of exactly these weights, but none whose scores newer ones have all repeated.
    async fn add_evaluations<J: JobSource>(
        &mut self,
        jobs: &J,
        job: &JobView,
        weights: &[ArtifactFile],
    ) -> Result<(), J::Error> {
        let newest = job.evaluations.iter().rev().take(EVALUATIONS_MAX).copied().collect();
        let later = jobs.readable(newest).await?;
        let mut shown: Vec<(String, Conditions)> = Vec::new();
        for job in &later {
            let Some(summary) = &job.summary else { continue };
            if !has_weights(&input_files(job), weights) {
                continue;
            }
            let measured = evaluation_of(jobs, job).await;
            let Some(rows) = measured.rows().find_map(hashed) else { continue };
            let mut scores = Vec::new();
            for name in summary.results.keys() {
                let own = measured.conditions(name);
                if !shown.iter().any(|it| it.0 == *name && differences(&[&it.1, &own]).is_empty()) {
                    scores.push((name.clone(), own));
                }
            }
            if scores.is_empty() {
                continue;
            }
            let rules = scores.iter().find_map(|(name, own)| {
                shown.iter().filter(|it| it.0 == *name).find_map(|it| rules_beside(own, &it.1))
            });
            shown.extend(scores);
            let (mut base, mut marks) = (None, ScoreMarks::default());
            if let Some(report) = &job.artifact {
                base = read(jobs, report, Artifact::BASE_RESULTS).await?;
                marks = marks_in(read(jobs, report, ScoreMarks::FILE).await?.as_ref());
            }
            let plural = if summary.rows == 1 { "" } else { "s" };
            let mut facts = vec![format!("{} row{plural}", summary.rows)];
            facts.extend(measured.settings(summary.results.keys()));
            facts.extend(rules.map(Into::into));
            let evaluation = Evaluation {
                rows: format!("{} ({})", rows.name, facts.join(", ")),
                result: summary.results.clone(),
                before: base.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default(),
                is_continued: false,
                main: job.main_score.clone(),
                functions: measured.scorers().iter().filter_map(python_function).collect(),
                before_mark: marks.base,
                result_mark: marks.result,
            };
            self.evaluations.extend(evaluation.finite());
            self.add_inputs(vec![HashedFile { role: "evaluation".into(), ..rows }]);
            let parts = job.inputs.iter().filter(|it| InputKind::of(it).python_place().is_some());
            self.add_inputs(parts.filter_map(hashed).collect());
        }
        Ok(())
    }
}

/// Returns whether the recipe of a job, which may have keys of a later version, lists `scorers`.
#[must_use]
pub fn has_scorers(job: &JobView) -> bool {
    let keys = serde_json::from_str::<serde_json::Value>(&job.recipe_json);
    keys.is_ok_and(|keys| !keys["scorers"][0].is_null())
}

fn sets_scoring(job: &JobView) -> bool {
    MainScore::sets_scoring(job.main_score.as_ref(), has_scorers(job))
}

/// Returns the earlier job whose scoring `job` inherits, by [`MainScore::sets_scoring`].
///
/// # Errors
/// Those of `jobs`.
pub async fn scored_ancestor<J: JobSource>(
    jobs: &J,
    job: &JobView,
) -> Result<Option<JobView>, J::Error> {
    if sets_scoring(job) {
        return Ok(None);
    }
    let mut used = described(job).1;
    for _ in 0..STAGES_MAX {
        let Some(weights) = weights_among(&used, |it, role| it.link.role == role) else { break };
        let Some(earlier) = weights.maker(jobs).await? else { break };
        if sets_scoring(&earlier) {
            return Ok(Some(earlier));
        }
        used = described(&earlier).1;
    }
    Ok(None)
}

/// Reads an evaluation. The inputs of a job that has ended may have been removed, and its scores then
/// stand without the names of their options and functions.
async fn evaluation_of<J: JobSource>(jobs: &J, job: &JobView) -> JobEvaluation {
    let mut evaluation = JobEvaluation::of_view(job);
    for file in evaluation.files_to_read() {
        if let Ok(content) = jobs.read(&file).await {
            evaluation.read(&file, &content);
        }
    }
    evaluation
}

/// Returns the name of a Python scorer with its `FILE:FUNCTION`.
fn python_function(scorer: &Scorer) -> Option<(String, String)> {
    let function = scorer.python()?;
    Some((scorer.name.clone(), format!("{}:{}", last_part(&function.file), function.name)))
}

/// Describes one job without its earlier stages, and returns the results that it has used.
async fn of_stage<J: JobSource>(
    jobs: &J,
    job: &JobView,
    weights: &[ArtifactFile],
) -> Result<(ModelCard, Vec<UsedResult>), J::Error> {
    let (mut card, used) = described(job);
    if let Some(scores) = scores_of(job, weights) {
        let is_result = job.result_scores().is_some_and(|it| it.step == scores.step);
        if let Some(check) = job.check.as_ref().filter(|_| is_result) {
            card.warnings.clone_from(&check.warnings);
        }
        let steps = jobs.steps(job.id).await?;
        card = card.with_scores(scores, &steps);
    }
    card.add_evaluations(jobs, job, weights).await?;
    Ok((card, used))
}

/// Does the same without scores.
fn described(job: &JobView) -> (ModelCard, Vec<UsedResult>) {
    let mut used = Vec::new();
    let mut note = |link: Link, number: Option<JobId>| {
        let mut files = input_files(job);
        files.retain(|file| link.content.contains(&file.blob));
        used.push(UsedResult { user: job.id, link, files, number });
    };
    let mut card = of_inputs(job);
    let kind = job.kind();
    if kind.merges() {
        let adapter = job.inputs.iter().filter(|input| input.role == InputRole::Adapter);
        let tensors = adapter.filter(|input| is_weights(input.file.name.as_str()));
        let content = tensors.map(|input| input.file.blob).collect();
        let link =
            Link { role: InputRole::Adapter, content, pointer: String::new(), is_result: true };
        card.merge.insert("method".into(), "merge".into());
        card.links.push(link.clone());
        note(link, job.lineage.as_ref().and_then(|it| it.parents.first().copied()));
    } else if let Ok(recipe) = serde_json::from_str::<Recipe>(&job.recipe_json) {
        // A later version's recipe does not parse, and which of its keys are private is unknown.
        card = ModelCard::of_training(&recipe, &job.inputs).with_architecture(&job.model);
        for reference in references(&recipe, &job.inputs) {
            if reference.link.is_result {
                note(reference.link, job_number_in(&reference.name));
            }
        }
    }
    card.name = last_part(&job.name).into();
    card.job = Some(job.id);
    card.is_resumed = job.resumed_from.is_some();
    if let Some(Ending::Stopped(cause)) = job.ending() {
        card.stop_cause = Some(cause);
    }
    card.trial = job.sweep.as_deref().map(|sweep| Trial {
        sweep: last_part(sweep).into(),
        keys: job.sweep_keys.keys().cloned().collect(),
    });
    if let Some(summary) = &job.summary {
        card.set_summary(summary, &job.inputs);
        if kind.makes_rows() {
            card.generated.clone_from(&summary.results);
            card.generated.retain(|_, value| value.is_finite());
        }
    }
    (card, used)
}

/// Whether earlier stages get their scores, which take several requests for each.
#[derive(Clone, Copy)]
enum StageScores {
    Read,
    Skipped,
}

/// Record that describes a result which has both a job and a version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preferred {
    Job,
    Version,
}

/// Returns the stages behind `used`, in the order of their jobs. A job has newer scores than its
/// version, but the version also knows the stages before it whose jobs have been removed since.
async fn earlier_stages<J: JobSource>(
    jobs: &J,
    used: Vec<UsedResult>,
    scores: StageScores,
) -> Result<Vec<Stage>, J::Error> {
    let (of_jobs, has_gap) = find_stages(jobs, used.clone(), scores, Preferred::Job).await?;
    if !has_gap || of_jobs.is_empty() {
        return Ok(of_jobs);
    }
    let (of_versions, _) = find_stages(jobs, used, scores, Preferred::Version).await?;
    Ok(if of_versions.len() > of_jobs.len() { of_versions } else { of_jobs })
}

/// Finds the stages behind `used`, the nearest first, and also returns whether one is missing.
/// Each result is searched once, however many stages have used it.
async fn find_stages<J: JobSource>(
    jobs: &J,
    used: Vec<UsedResult>,
    scores: StageScores,
    preferred: Preferred,
) -> Result<(Vec<Stage>, bool), J::Error> {
    let mut has_gap = false;
    let mut open = VecDeque::from(used);
    let mut seen = BTreeSet::new();
    let mut found: Vec<(JobId, Stage)> = Vec::new();
    while found.len() < STAGES_MAX {
        let Some(result) = open.pop_front() else { break };
        if !seen.insert(result.link.content.clone()) {
            continue;
        }
        let maker = result.maker(jobs).await?;
        let registered = if maker.is_none() || preferred == Preferred::Version {
            result.registered_stages(jobs).await?
        } else {
            Vec::new()
        };
        // A version without earlier stages knows no more than its job.
        let Some(job) = maker.filter(|_| registered.len() < 2) else {
            has_gap |= registered.is_empty();
            // No job has the number 0, so these stages come first.
            found.extend(registered.into_iter().map(|it| (JobId(0), it)));
            continue;
        };
        let (card, used) = match scores {
            StageScores::Read => of_stage(jobs, &job, &result.files).await?,
            StageScores::Skipped => described(&job),
        };
        if card.is_stage() {
            open.extend(used);
            found.push((job.id, Stage { content: result.link.content, card }));
        }
    }
    found.truncate(STAGES_MAX);
    found.sort_by_key(|(id, _)| *id);
    Ok((found.into_iter().map(|(_, stage)| stage).collect(), has_gap))
}

/// Gives the card of a merge the recipe and the scores of its adapter, if that stage is known.
fn with_adapter(merge: ModelCard) -> ModelCard {
    let is_merged = |stage: &&Stage| merge.links.iter().any(|link| link.content == stage.content);
    let Some(mut card) = merge.stages.iter().find(is_merged).map(|it| it.card.after_merge()) else {
        return merge;
    };
    card.add_inputs(merge.inputs);
    ModelCard {
        name: merge.name,
        job: merge.job,
        merge: merge.merge,
        evaluations: merge.evaluations,
        links: merge.links,
        stages: merge.stages,
        ..card
    }
}

fn input_files(job: &JobView) -> Vec<ArtifactFile> {
    job.inputs.iter().map(|input| input.file.clone()).collect()
}

/// Returns the step of weights with the scores in the job's totals; `None` if the job has replaced them.
fn scores_of(job: &JobView, weights: &[ArtifactFile]) -> Option<ResultScores> {
    if !job.kind().trains() {
        return None;
    }
    let is_same = |own: &Artifact| has_weights(&own.files, weights);
    if job.artifact.as_ref().is_some_and(is_same) {
        return job.result_scores();
    }
    let mut saved =
        [Weights::Best, Weights::Latest].into_iter().filter_map(|it| job.weights(Some(it)));
    let steps = saved.find(is_same)?.step;
    Some(ResultScores::of(&TrainSummary { steps, ..TrainSummary::default() }, false, None))
}

fn of_inputs(job: &JobView) -> ModelCard {
    ModelCard { inputs: job.inputs.iter().filter_map(hashed).collect(), ..ModelCard::default() }
}

/// Returns whether `files` have all tensors of `weights`.
fn has_weights(files: &[ArtifactFile], weights: &[ArtifactFile]) -> bool {
    let mut tensors = weights.iter().filter(|file| is_weights(file.name.as_str()));
    tensors.all(|wanted| files.iter().any(|file| file.blob == wanted.blob))
}

async fn read<J: JobSource>(
    jobs: &J,
    from: &Artifact,
    name: &str,
) -> Result<Option<Vec<u8>>, J::Error> {
    let file =
        from.files.iter().find(|it| it.name.as_str() == name && it.bytes.0 <= FILE_BYTES_MAX);
    let Some(file) = file else { return Ok(None) };
    jobs.read(file).await.map(Some)
}
