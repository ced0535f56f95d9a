//! `fleetune sweep plot`.

use std::path::PathBuf;

use clap::Args;
use fleetune_proto::routes::messages::CompareRequest;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::TrialView;
use fleetune_shared::view::JobPhase;
use fleetune_shared::view_query::Importances;

use super::table_with;
use crate::Failure;
use crate::commands::options::overwrite::{NO_INPUTS, OverwriteArgs};
use crate::commands::options::wording::{WordingArgs, warn_of_unused};
use crate::fleet::Compared;
use crate::output::{Output, sanitize_line, sweep_curve};
use crate::plot::{self, Picture, TrialCurve};

/// Plot learning curves, parameters and results, or one score over one key
///
/// Trials that differ only by `seed` are drawn as their mean, with one standard deviation on each
/// side. A best trial that was ranked alone is also drawn at its own value.
#[derive(Debug, Args)]
pub(super) struct Plot {
    /// The sweep's name, or last
    pub(super) name: String,
    /// File to write; its name ends with .svg or .png
    #[arg(long, short)]
    out: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Draw only a score over this key, with a line for each value of the other keys, and the
    /// baselines of a test score
    #[arg(long, value_name = "KEY", alias = "x")]
    against: Option<String>,
    /// With --against: the score, as in `fleetune compare` [default: the main test score, or without
    /// any the sweep's metric]
    #[arg(long, value_name = "NAME", requires = "against")]
    metric: Option<String>,
    #[command(flatten)]
    wording: WordingArgs,
}

impl Plot {
    pub(super) async fn run(self, client: &Client, output: &Output) -> Result<(), Failure> {
        let file = self.overwrite.file("--out", &self.out, NO_INPUTS)?;
        let picture = match &self.against {
            Some(key) => self.figure(client, key, output).await?,
            None => overview(client, &self.name, &self.wording, output).await?,
        };
        file.write_in_place(output, || plot::write(&picture, &self.out))?;
        output.note(&format!("wrote {}", self.out.display()));
        Ok(())
    }

    async fn figure(
        &self,
        client: &Client,
        key: &str,
        output: &Output,
    ) -> Result<Picture, Failure> {
        let (sweeps, metric) = (vec![self.name.clone()], self.metric.clone());
        // A figure needs no warning about the order of the jobs.
        let request = CompareRequest {
            sweeps,
            metric,
            sort: Some("job".into()),
            ..CompareRequest::default()
        };
        let mut compared: Compared = client.compare(&request).await?;
        if self.metric.is_some() {
            // The requested metric comes first.
            compared.comparison.metrics.truncate(1);
        }
        let study = compared.study();
        let wording = self.wording.wording();
        let picture = plot::study(&study, key, &wording)
            .map_err(|why| Failure::usage(&sanitize_line(&format!("--against: {why}"))))?;
        warn_of_unused(&wording, output);
        let omissions = study.omissions(&compared.comparison);
        for warning in compared.warnings_brief.iter().chain(&omissions) {
            output.warn(&sanitize_line(warning));
        }
        let score = sanitize_line(&study.columns[0]);
        output.note(&format!("the figure shows `{score}`; --metric chooses another score"));
        Ok(picture)
    }
}

/// Maximum number of trials with a learning curve in a plot. The best are drawn.
const CURVES_MAX: usize = 100;

/// Returns the overview of a sweep.
async fn overview(
    client: &Client,
    name: &str,
    wording: &WordingArgs,
    output: &Output,
) -> Result<Picture, Failure> {
    let table = table_with(client, name, Importances::Omitted).await?;
    let sweep = &table.sweep;
    let mut curves = Vec::new();
    for trial in sweep.ranked().into_iter().take(CURVES_MAX) {
        let Some(job) = sweep.trials[trial].job else { continue };
        let metrics = match client.metrics(job).await {
            Err(error) if error.code == ErrorCode::NotFound => {
                output.note(&format!("job {job} was removed and has no learning curve"));
                continue;
            }
            Err(error) if error.code == ErrorCode::Denied => {
                output.note(&format!("learning curves are left out: {}", error.message));
                break;
            }
            metrics => metrics?,
        };
        curves.push(TrialCurve { trial, points: sweep_curve(&sweep.metric, &metrics) });
    }
    let is_pruned =
        |trial: &TrialView| table.job(trial).is_some_and(|it| it.phase == JobPhase::Pruned);
    let wording = wording.wording();
    let picture = plot::sweep(sweep, &curves, is_pruned, &wording);
    warn_of_unused(&wording, output);
    Ok(picture)
}
