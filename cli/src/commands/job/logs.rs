//! `fleetune job logs`.

use clap::Args;
use serde_json::json;

use crate::Failure;
use crate::context::Context;
use crate::fleet::Selector;
use crate::output::{iso, sanitize};

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// A job: 7, last
    #[arg(value_name = "JOB")]
    job: Selector,
    /// Print new lines until the job has ended
    #[arg(long, short)]
    follow: bool,
}

impl Logs {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let id = self.job.resolve_one(&client).await?;
        let mut lines = client.logs(id, self.follow);
        while let Some(line) = lines.next().await? {
            let json = json!({
                "job": id, "attempt": line.attempt, "at": iso(line.at_ms),
                "text": line.text,
            });
            context.output.event(&sanitize(line.text.trim_end()), &json)?;
        }
        Ok(())
    }
}
