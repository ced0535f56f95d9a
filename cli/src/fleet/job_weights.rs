//! Weights of a job: its result, or those in its checkpoint.

use fleetune_proto::Client;
use fleetune_shared::ending::Ending;
use fleetune_shared::job::name_of_work;
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile, InputRole, JobId, SavedPath, Weights};

use crate::Failure;
use crate::output::{Output, local_time};

/// Maximum number of newer checkpoints that one download changes to.
const REPLACEMENTS_MAX: usize = 5;

/// Result of a job, or weights from its checkpoint.
#[derive(Clone, Debug)]
pub(crate) struct JobWeights {
    pub(crate) job: JobView,
    pub(crate) artifact: Artifact,
    pub(crate) choice: Option<Weights>,
    /// Name under which a loop saved these weights.
    pub(crate) saved: Option<SavedPath>,
}

impl JobWeights {
    /// Asks for the chosen weights of a job. Without a choice, they are its result, or else the
    /// latest ones.
    pub(crate) async fn of(
        client: &Client,
        id: JobId,
        choice: Option<Weights>,
    ) -> Result<Self, Failure> {
        let job = client.job(id).await?;
        let artifact = job.weights(choice).ok_or_else(|| missing(&job, choice))?;
        Ok(Self { job, artifact, choice, saved: None })
    }

    /// Asks for the weights of a loop's named checkpoint.
    pub(crate) async fn of_saved(client: &Client, path: SavedPath) -> Result<Self, Failure> {
        let view = client.loop_job(path.job).await?;
        let found = view
            .saved(&path)
            .and_then(|saved| saved.weights().ok_or_else(|| format!("`{path}` has no weights")));
        let artifact = found.map_err(|why| Failure::new("not_found", why))?;
        Ok(Self { job: client.job(path.job).await?, artifact, choice: None, saved: Some(path) })
    }

    /// Says where in the job the weights come from; `None` for its result.
    pub(crate) fn origin(&self) -> Option<String> {
        let which = match &self.saved {
            Some(path) => format!("its checkpoint `{}`", path.name),
            None => format!("the {} weights of its checkpoint", self.of_checkpoint()?),
        };
        Some(format!("{which}, from step {}", self.artifact.step))
    }

    /// Returns the reference by which commands take these weights.
    pub(crate) fn reference(&self) -> String {
        match (&self.saved, self.of_checkpoint()) {
            (Some(path), _) => path.to_string(),
            (None, Some(choice)) => format!("job:{}@{choice}", self.job.id),
            (None, None) => format!("job:{}", self.job.id),
        }
    }

    /// Returns which weights of the checkpoint these are; `None` for the job's result.
    pub(crate) fn of_checkpoint(&self) -> Option<Weights> {
        let is_result =
            self.job.artifact.as_ref().is_some_and(|it| it.files == self.artifact.files);
        (!is_result).then_some(self.choice.unwrap_or(Weights::Latest))
    }

    /// Returns the files of the adapter or model, without the report of a checkpoint.
    pub(crate) fn files(&self) -> Artifact {
        self.artifact.clone().without_report()
    }

    /// Returns the name of a job that does `work` with these weights, such as "merge of tone".
    pub(crate) fn name_of_work(&self, work: &str) -> String {
        let step = self.of_checkpoint().map(|_| format!("step {} of ", self.artifact.step));
        name_of_work(work, &format!("{}{}", step.unwrap_or_default(), self.job.name))
    }

    /// Warns if these are the weights at which a limit or a failed script ended the job. A named
    /// checkpoint is the user's own choice.
    pub(crate) fn warn_if_cut_short(&self, output: &Output) {
        if let Some(stop) = self.job.ending().and_then(Ending::unwanted_stop)
            && self.saved.is_none()
            && self.job.kind().trains()
        {
            output.warn(&format!(
                "job {} {stop}; its weights of step {} may be partly trained",
                self.job.id, self.artifact.step
            ));
        }
    }

    /// Prints a note if the weights come from a checkpoint, and a warning if the job was cut short.
    pub(crate) fn announce(&self, output: &Output) {
        self.warn_if_cut_short(output);
        let Some(origin) = self.origin() else { return };
        output.note(&format!("job {} ({}): using {origin}", self.job.id, self.job.phase.as_str()));
    }

    /// Runs `fetch` on these weights, and after a failure on the job's newer ones, since the
    /// coordinator deletes a checkpoint that another has replaced.
    ///
    /// # Errors
    /// That of `fetch` if the weights are the same, or have changed too often.
    pub(crate) async fn download<T, F: Future<Output = Result<T, Failure>>>(
        &mut self,
        client: &Client,
        output: &Output,
        fetch: impl Fn(Self) -> F,
    ) -> Result<T, Failure> {
        let id = self.job.id;
        let mut replaced = 0;
        loop {
            let failure = match fetch(self.clone()).await {
                Err(failure) if self.of_checkpoint().is_some() && self.saved.is_none() => failure,
                outcome => return outcome,
            };
            let newer = Self::of(client, id, self.choice).await?;
            if newer.artifact == self.artifact {
                return Err(failure);
            }
            if replaced == REPLACEMENTS_MAX {
                return Err(failure.hint(format!(
                    "job {id} replaces its checkpoints faster than they download; \
                 `fleetune job wait {id}` waits for its result"
                )));
            }
            let step = newer.artifact.step;
            output.note(&format!("job {id} has replaced its checkpoint; fetching step {step}"));
            *self = newer;
            replaced += 1;
        }
    }
}

/// Returns a job and its published result.
pub(crate) async fn result_of(client: &Client, id: JobId) -> Result<(JobView, Artifact), Failure> {
    let job = client.job(id).await?;
    let artifact = job.artifact.clone().ok_or_else(|| no_result(&job, ""))?;
    Ok((job, artifact))
}

/// Returns the files of the model that a job started from.
pub(crate) fn base_files(job: &JobView) -> Vec<ArtifactFile> {
    let base = job.inputs.iter().filter(|input| input.role == InputRole::Model);
    base.map(|input| input.file.clone()).collect()
}

/// Parses the value of `--weights`.
pub(crate) fn parse_weights(text: &str) -> Result<Weights, String> {
    let found = [Weights::Best, Weights::Latest].into_iter().find(|it| it.to_string() == text);
    found.ok_or_else(|| "expected best or latest".to_owned())
}

fn no_result(job: &JobView, rest: &str) -> Failure {
    let id = job.id;
    let message = match job.files_removed_ms {
        Some(at) => format!("the files of job {id} were removed {}", local_time(at)),
        None => format!("job {id} is {} and has no result{rest}", job.phase.as_str()),
    };
    Failure::new("not_found", message).hint("`fleetune adapters list` lists stored results")
}

/// Returns the reason why a job lacks the chosen weights.
fn missing(job: &JobView, choice: Option<Weights>) -> Failure {
    let id = job.id;
    let lacks = |message: String, hint: &str| Failure::new("not_found", message).hint(hint);
    match (&job.artifact, &job.checkpoint, choice) {
        _ if job.kind().makes_rows() && job.artifact.is_none() => no_result(job, " and no rows"),
        (Some(result), _, Some(choice)) => lacks(
            format!("job {id} has ended, and kept no {choice} weights beside its result"),
            match choice {
                Weights::Best if result.step > 0 => {
                    "leave out `@best` or `--weights best`; with `load_best_model_at_end: true`, \
                     the result is the best model"
                }
                _ => "name the job without `@…` or --weights to get its result",
            },
        ),
        (_, Some(checkpoint), _) if job.weights(None).is_some() => lacks(
            format!("job {id}: its checkpoint of step {} has no best weights", checkpoint.step),
            "best weights need an evaluation on validation rows, and a whole model keeps them only \
             with `load_best_model_at_end`; `@latest` gives the last weights",
        ),
        (_, Some(_), _) => lacks(
            format!("job {id}: an older agent wrote its checkpoint, which lacks files of a result"),
            "let the job run to its end, or resume it on an upgraded agent",
        ),
        _ if job.recipe_json.is_empty() || job.files_removed_ms.is_some() => no_result(job, ""),
        _ => no_result(job, " and no checkpoint")
            .hint("a job has a checkpoint after `save_steps` or `save_minutes`, and when it stops"),
    }
}
