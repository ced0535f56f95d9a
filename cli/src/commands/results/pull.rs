//! `fleetune adapters pull`.

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::registry::VersionDetails;
use fleetune_shared::result_files::RESULTS_FILE;
use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind, JobId, JobRef, Weights};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::options::overwrite::{FolderOutput, NO_INPUTS, OverwriteArgs};
use crate::context::Context;
use crate::fleet::{
    CARD_RECORD, JobWeights, PullRecord, PulledFolder, Selector, base_files, pull,
    version_unless_job,
};
use crate::model_card::{add_card, card_of_job, card_of_version};
use crate::output::{Output, Show, Style, sanitize_line, to_json};

const METRICS: &str = "metrics.jsonl";
const REPORT: &str = "report.json";

/// Download a job's adapter or model.
///
/// It verifies every file by its hash, and adds the model card, `metrics.jsonl` and `report.json`.
/// A job without a result gives the weights of its checkpoint.
///
/// From a checkpoint, the folder gets the files of a run that ended at that step: `metrics.jsonl`
/// ends there, and `report.json` has validation scores only if that step was evaluated. If a newer
/// checkpoint replaces it during the download, the newer one is fetched, up to five times.
///
/// Over an earlier pull, the command warns, keeps that one in `.earlier`, and removes the files
/// that the new weights lack. It refuses and changes nothing if files of another result would stay
/// that were edited or were not pulled. Other files are left alone.
#[derive(Debug, Args)]
pub(crate) struct Pull {
    /// A job (7, last, a name), a sweep for its best trial, a registered version (model:NAME@2), or a
    /// loop's tinker:// path
    ///
    /// `7@best` and `7@latest` choose among the weights of a job.
    ///
    /// `last` is your last training or merge. If your last job has evaluated those weights, its
    /// `results.json` and `answers.jsonl` are downloaded too.
    #[arg(value_name = "JOB|SWEEP")]
    job: JobRef,
    /// Folder for the downloaded files
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteArgs,
}

impl Pull {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let out = self.overwrite.folder(&self.out, NO_INPUTS)?;
        if let Some(version) = version_unless_job(&client, &self.job.to_string()).await? {
            return Box::pin(self.pull_version(&client, &version, &out, output)).await;
        }
        let job = Selector::of_result(self.job.clone());
        let mut weights = job.files(&client, None).await?;
        let id = weights.job.id;
        let later = job.last_of_any_kind(&client).await?.filter(|last| *last != id);
        let fetch = async |weights: JobWeights| {
            let scores = match later {
                Some(later) => scores_of(&client, later, &weights, &self.out, output).await?,
                None => Vec::new(),
            };
            let with_scores = |mut artifact: Artifact| {
                artifact.files.extend(scores.iter().cloned());
                artifact
            };
            let result = with_scores(weights.files());
            let folder = PulledFolder::plan(&self.out, &result)?;
            let fetched = with_scores(weights.artifact.clone());
            pull(&client, &fetched, &folder.staging(), output).await?;
            Ok((folder, result))
        };
        let (folder, result) = weights.download(&client, output, fetch).await?;
        let history = history(&client, &weights, &folder).await?;
        weights.warn_if_cut_short(output);
        self.warn_of_changes(&format!("job {id}"), &folder, output);
        out.write_over(&folder.replaced, output, || {
            folder.install(&PullRecord {
                job: Some(id),
                version: None,
                result,
                base: base_files(&weights.job),
                main_score: weights.job.main_score.clone(),
            })?;
            history.into_iter().try_for_each(|(name, content)| folder.describe(name, content))
        })?;
        if weights.artifact.kind != ArtifactKind::Report {
            add_card(&self.out, card_of_job(&client, &weights).await, output);
        }
        output.show(&Pulled { out: self.out, weights, folder })
    }

    async fn pull_version(
        &self,
        client: &Client,
        found: &VersionDetails,
        out: &FolderOutput,
        output: &Output,
    ) -> Result<(), Failure> {
        let VersionDetails { id, version } = found;
        let (result, card) = (version.weights.artifact(), card_of_version(client, found).await?);
        let folder = PulledFolder::plan(&self.out, &result)?;
        pull(client, &result, &folder.staging(), output).await?;
        self.warn_of_changes(&id.to_string(), &folder, output);
        let is_adapter = result.kind == ArtifactKind::Adapter;
        let record = PullRecord {
            job: None,
            version: Some(id.clone()),
            base: if is_adapter { version.weights.model_files.clone() } else { Vec::new() },
            main_score: version.main.clone(),
            result,
        };
        out.write_over(&folder.replaced, output, || {
            folder.install(&record)?;
            // A version has neither, and the card of earlier weights must not describe these.
            let stale = [METRICS, REPORT].into_iter().chain(card.is_none().then_some(CARD_RECORD));
            stale.into_iter().try_for_each(|name| folder.describe(name, None))
        })?;
        if let Some(card) = card {
            add_card(&self.out, Ok(card), output);
        }
        let (files, bytes) = (record.result.files.len(), record.result.bytes());
        let text = format!("{id}: {bytes}, verified, in {}", self.out.display());
        output.wrote(&self.out, &text, || {
            to_json(&PulledJson {
                path: &self.out,
                files,
                bytes: bytes.0,
                replaced: &folder.replaced,
                removed: &folder.removed,
                job: version.origin.job.map(|job| job.0),
                source: PulledFrom::Registry { version: id.to_string() },
            })
        })
    }

    /// `origin` names the new weights, as in "job 7".
    fn warn_of_changes(&self, origin: &str, folder: &PulledFolder, output: &Output) {
        let changes = [("replaces", &folder.replaced), ("removes", &folder.removed)];
        let changes = changes.into_iter().filter(|(_, names)| !names.is_empty());
        let changes: Vec<_> =
            changes.map(|(verb, names)| format!("{verb} its {}", names.join(", "))).collect();
        if changes.is_empty() {
            return;
        }
        let earlier = folder.earlier.as_ref().map_or_else(String::new, |it| match it.job {
            Some(_) => format!(" ({}, step {})", it.origin(), it.result.step),
            None => format!(" ({})", it.origin()),
        });
        let (out, changes) = (self.out.display(), changes.join(" and "));
        output.warn(&format!("{out} holds another result{earlier}; {origin} {changes}"));
    }
}

/// Returns the scores and answers of the job `later`, if it has evaluated these weights.
async fn scores_of(
    client: &Client,
    later: JobId,
    weights: &JobWeights,
    out: &Path,
    output: &Output,
) -> Result<Vec<ArtifactFile>, Failure> {
    let job = client.job(later).await?;
    let Some(report) = job.artifact.as_ref().filter(|it| it.file(RESULTS_FILE).is_some()) else {
        return Ok(Vec::new());
    };
    let leave_out = |why: &str| {
        output.note(&format!(
            "{why}; `fleetune adapters pull {later} --out DIR` fetches the evaluation"
        ));
        Ok(Vec::new())
    };
    let is_tensors = |file: &&ArtifactFile| file.name.as_str().ends_with(".safetensors");
    let was_read = |file: &ArtifactFile| job.inputs.iter().any(|it| it.file.blob == file.blob);
    if !weights.artifact.files.iter().filter(is_tensors).all(was_read) {
        return leave_out(&format!("job {later} has evaluated other weights"));
    }
    let mut files = Vec::new();
    for name in [RESULTS_FILE, Artifact::ANSWERS] {
        if PullRecord::is_users(out, name)? {
            return leave_out(&format!("{} has its own {name}", out.display()));
        }
        files.extend(report.file(name).cloned());
    }
    output.note(&format!(
        "job {later} has evaluated these weights; its {RESULTS_FILE} is downloaded too"
    ));
    Ok(files)
}

/// Returns the metrics and the totals of the run, named and formatted as by `fleetune train`. Those of
/// a checkpoint end with its weights.
async fn history(
    client: &Client,
    weights: &JobWeights,
    folder: &PulledFolder,
) -> Result<[(&'static str, Option<Vec<u8>>); 2], Failure> {
    let JobWeights { job, artifact, .. } = weights;
    let is_result = weights.of_checkpoint().is_none();
    let mut lines = Vec::new();
    for step in client.metrics(job.id).await? {
        if is_result || step.step <= artifact.step {
            lines.extend(serde_json::to_vec(&step).unwrap_or_default());
            lines.push(b'\n');
        }
    }
    let report = match (job.summary.as_ref().filter(|_| is_result), artifact.report()) {
        (Some(summary), _) => serde_json::to_vec_pretty(summary).ok(),
        (None, Some(file)) => {
            let path = folder.staging().join(file.name.as_str());
            Some(std::fs::read(&path).map_err(|error| Failure::io(&path, &error))?)
        }
        (None, None) => None,
    };
    Ok([(METRICS, Some(lines).filter(|it| !it.is_empty())), (REPORT, report)])
}

/// Result of a download.
struct Pulled {
    out: PathBuf,
    weights: JobWeights,
    folder: PulledFolder,
}

/// `adapters pull` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PulledJson<'a> {
    /// The folder.
    path: &'a Path,
    /// `files`, `bytes`: The number and size of the files, without the model card, the metrics and
    /// the report.
    files: usize,
    bytes: u64,
    /// `replaced`, `removed`: The names of the files that were replaced and removed in the folder.
    replaced: &'a [String],
    removed: &'a [String],
    /// `job`, `step`: The job and the step of the weights.
    job: Option<u64>,
    #[serde(flatten)]
    source: PulledFrom,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum PulledFrom {
    Job {
        step: u64,
        /// `"best"`, `"latest"`, or `null` for a result.
        #[schemars(with = "Value")]
        checkpoint: Option<Weights>,
    },
    /// `version`: For a registered model, its version, in place of `step` and `checkpoint`.
    Registry { version: String },
}

impl Show for Pulled {
    fn table(&self, _style: Style) -> String {
        let (job, result) = (&self.weights.job, self.weights.files());
        let checkpoint = self.weights.origin().map(|it| format!(" ({}): {it}", job.phase.as_str()));
        let checkpoint = checkpoint.unwrap_or_default();
        let (bytes, out) = (result.bytes(), self.out.display());
        let (id, name) = (job.id, sanitize_line(&job.name));
        format!("job {id} {name}{checkpoint}: {bytes}, verified, in {out}")
    }

    fn json(&self) -> Value {
        let result = self.weights.files();
        to_json(&PulledJson {
            path: &self.out,
            files: result.files.len(),
            bytes: result.bytes().0,
            replaced: &self.folder.replaced,
            removed: &self.folder.removed,
            job: Some(self.weights.job.id.0),
            source: PulledFrom::Job { step: result.step, checkpoint: self.weights.of_checkpoint() },
        })
    }

    fn quiet(&self) -> String {
        self.out.display().to_string()
    }
}
