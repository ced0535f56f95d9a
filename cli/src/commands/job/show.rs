//! `fleetune job show`.

use clap::Args;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::Samples;
use fleetune_shared::view::JobView;

use crate::Failure;
use crate::context::Context;
use crate::fleet::Selector;
use crate::output::{JobCard, JobHistory};
use crate::tui;

#[derive(Debug, Args)]
pub(crate) struct Show {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
}

impl Show {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        for selector in self.jobs {
            for id in selector.resolve(&client).await? {
                let job = client.job(id).await?;
                let metrics = client.metrics(id).await?;
                let history = JobHistory::new(&metrics, samples_of(&client, &job).await?);
                let mut card = JobCard::of(&job, &history);
                if metrics.len() > 1 {
                    let total = job.steps_total.unwrap_or(0);
                    card.chart = tui::curve::lines(&metrics, total, 78, 12);
                }
                context.output.show(&card)?;
            }
        }
        Ok(())
    }
}

/// Returns the latest sample answers of a job. Only a job with rewards in its recipe has any, and
/// the coordinators of earlier releases do not know the request.
async fn samples_of(client: &Client, job: &JobView) -> Result<Option<Samples>, ClientError> {
    let recipe = serde_json::from_str::<serde_json::Value>(&job.recipe_json);
    let has_rewards = recipe.is_ok_and(|recipe| recipe["rewards"].is_array());
    if has_rewards { client.samples(job.id).await } else { Ok(None) }
}
