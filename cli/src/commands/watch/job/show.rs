//! `fleetune job show`.

use clap::Args;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::Samples;
use fleetune_shared::view::{JobPhase, JobView};

use super::selection::JobArgs;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, evaluated, listed_job, sandbox_warnings};
use crate::model_card::provenance_of_job;
use crate::output::{JobCard, JobHistory, Mode, Show as _};
use crate::tui;

/// Show a job's state, scores and result.
///
/// The scores are those of the weights in the result, or of the last evaluation if there is no result.
///
/// With --verbose or in a pipe, it also has the curve of the job's main score, all sample
/// completions, the digests of the data files, the memory and the attempts. With
/// `load_best_model_at_end`, the last evaluation is then listed as `last measured`.
#[derive(Debug, Args)]
pub(crate) struct Show {
    #[command(flatten)]
    jobs: JobArgs,
    /// With `--output json`, print one list in place of one object for each job
    #[arg(long)]
    list: bool,
}

impl Show {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        // The list is printed at the end, so that an error is the only value on stdout.
        let mut list = (self.list && output.mode == Mode::Json).then(Vec::new);
        let mut is_first = true;
        let mut ids = Vec::new();
        if self.jobs.sweep.is_some() {
            ids = self.jobs.all(&client, output).await?;
        }
        // A job that is named twice is shown twice, so that a script can pair both lists.
        for selector in self.jobs.jobs {
            ids.extend(Selector::resolve_all(&[selector], &client).await?);
        }
        for id in ids {
            let job = client.job(id).await?;
            let metrics = client.metrics(id).await?;
            let history = JobHistory::new(&metrics, samples_of(&client, &job).await?);
            let mut card = JobCard::of(&job, &history);
            card.sandbox_warnings = sandbox_warnings(&client, &job, output).await;
            if job.kind().is_scripted() {
                card.saves = Some(client.loop_job(id).await?.saves);
            }
            match evaluated(&client, &job).await {
                Ok(found) => card.evaluates = found,
                Err(error) => output.note(&format!("cannot tell what job {id} evaluates: {error}")),
            }
            if job.kind().makes_weights() || job.kind().makes_rows() {
                let (provenance, failure) = provenance_of_job(&client, &job).await;
                card.provenance = Some(provenance);
                match failure {
                    Some(Failure::Error(why)) => card.provenance_error = Some(why.message),
                    Some(other) => return Err(other),
                    None => {}
                }
            }
            if (job.phase == JobPhase::Running || job.kind().serves())
                && let Some(listed) = listed_job(&client, id).await?
            {
                card.add_listed(listed);
            }
            if output.mode == Mode::Table {
                if metrics.len() > 1 && (job.kind().trains() || job.rewards.is_some()) {
                    card.chart = tui::curve::lines(&metrics, job.main_score.as_ref(), 78, 12);
                }
                if !std::mem::take(&mut is_first) {
                    output.line("")?;
                }
            }
            match &mut list {
                Some(list) => list.push(card.json()),
                None => output.show(&card)?,
            }
        }
        list.map_or(Ok(()), |list| output.json_list(list.into_iter()))
    }
}

/// Returns the latest sample answers of a job. Only a job with rewards or an environment has any.
async fn samples_of(client: &Client, job: &JobView) -> Result<Option<Samples>, ClientError> {
    let recipe = serde_json::from_str::<serde_json::Value>(&job.recipe_json);
    let is_scored = recipe.is_ok_and(|recipe| {
        recipe["rewards"].is_array() || !recipe["environment_factory"].is_null()
    });
    if is_scored { client.samples(job.id).await } else { Ok(None) }
}
