//! `fleetune job resume`.

use clap::Args;
use fleetune_shared::RequestId;

use super::wait::wait_and_show;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, Submitted};

#[derive(Debug, Args)]
pub(crate) struct Resume {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
    /// Wait until the new jobs have ended; exit with an error unless all succeeded
    #[arg(long)]
    wait: bool,
    /// Priority of the new jobs [default: that of the job which each continues]
    #[arg(long, allow_negative_numbers = true)]
    priority: Option<i32>,
}

impl Resume {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let ids = Selector::resolve_own(&self.jobs, &client).await?;
        let mut submitted = Submitted::default();
        let resume_all = async {
            for id in ids {
                let (job, request) = (client.job(id).await?, uuid::Uuid::new_v4().to_string());
                let request = RequestId(request);
                submitted.add(
                    &job.name,
                    client.resume_with_priority(&request, id, self.priority).await?,
                );
                submitted.refusal(output.style_notes())?;
                if let Some(((new, _), step)) = submitted.accepted.last().zip(job.checkpoint_step) {
                    output.note(&format!("job {new} continues job {id} after step {step}"));
                }
            }
            Ok::<_, Failure>(())
        };
        let outcome = resume_all.await;
        if self.wait && outcome.is_ok() {
            return wait_and_show(&client, &submitted.ids(), output).await;
        }
        if !submitted.accepted.is_empty() {
            output.show(&submitted)?;
        }
        outcome
    }
}
