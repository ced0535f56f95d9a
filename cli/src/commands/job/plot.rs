//! `fleetune job plot`.

use std::path::PathBuf;

use clap::Args;

use crate::Failure;
use crate::context::Context;
use crate::fleet::Selector;
use crate::output::sanitize_line;
use crate::plot::{self, JobCharts};

#[derive(Debug, Args)]
pub(crate) struct Plot {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
    /// File to write; its name ends with .svg or .png
    #[arg(long, short)]
    out: PathBuf,
}

impl Plot {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let (mut jobs, mut names) = (Vec::new(), Vec::new());
        for id in Selector::resolve_all(&self.jobs, &client).await? {
            let job = client.job(id).await?;
            let metrics = client.metrics(id).await?;
            if metrics.is_empty() {
                context.output.note(&format!("job {id} has no steps to plot"));
            }
            jobs.push((id, metrics));
            names.push(sanitize_line(&format!("{id} {}", job.name)));
        }
        plot::write(&JobCharts::new(names.join(", "), &jobs), &self.out)?;
        context.output.note(&format!("wrote {}", self.out.display()));
        Ok(())
    }
}
