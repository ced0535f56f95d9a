//! `fleetune model promote`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use fleetune_proto::client::registry::Models;
use fleetune_shared::JobId;
use fleetune_shared::registry::{
    Alias, GATE_TESTS_MAX, GateDemand, GateJobs, ModelRef, ModelView, PromoteRequest, VersionId,
};

use super::{named_user, require_version};
use crate::Failure;
use crate::commands::inference::eval::{Contender, EvalRequest, GateArgs, evaluate_versions};
use crate::commands::options::timeout::Timeout;
use crate::commands::submission::{require_all_succeeded, until_ended};
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::failure::NOT_PROMOTED;
use crate::output::{PromotionJson, promotion_lines, to_json};

/// Move an alias to a version, but only if tests support that.
///
/// The fleet evaluates this version and the one that has the alias, on the same rows and with the same
/// settings. Stored tests are reused, and the command waits for the others. A paired test of the answers
/// then decides, by the main score. The alias also stays if somebody has moved it meanwhile.
///
/// The exit status is 0 if the version has the alias afterwards, and 3 if it is not promoted. The history
/// in `model show` keeps the evidence. An alias that does not exist yet is set without a new test, unless
/// the version scores 0 in all its stored tests.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("files").args(["better_on", "no_worse_on"]).multiple(true).required(true)))]
pub(crate) struct Promote {
    /// The new version, such as qtype@2 or qtype@staging
    #[arg(value_name = "NAME@VERSION")]
    target: ModelRef,
    /// The alias, such as prod
    alias: Alias,
    /// Rows on which the version must be better beyond the noise; may be given several times
    #[arg(long, value_name = "NAME")]
    better_on: Vec<PathBuf>,
    /// Rows on which the version may lose only within the noise, and at most a tenth of the score; may
    /// be given several times
    #[arg(long, value_name = "NAME")]
    no_worse_on: Vec<PathBuf>,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten, next_help_heading = "Settings of the tests")]
    settings: GateArgs,
}

impl Promote {
    pub(super) fn run(self, context: &Context) -> Result<(), Failure> {
        require_version(&self.target)?;
        let better = self.better_on.iter().map(|rows| (GateDemand::Better, rows));
        let no_worse = self.no_worse_on.iter().map(|rows| (GateDemand::NoWorse, rows));
        let files = Vec::from_iter(better.chain(no_worse));
        if files.len() > GATE_TESTS_MAX {
            let found = files.len();
            return Err(Failure::usage(&format!(
                "{found} files, expected at most {GATE_TESTS_MAX}"
            )));
        }
        let (version, model) = block_on_to_the_end(Box::pin(self.find(context)))?;
        let from = model.aliases.get(&self.alias).copied();
        let mut requests = Vec::new();
        for (_, rows) in &files {
            requests.push(self.settings.request(context, rows, &version)?);
        }
        let command = async {
            let (client, output) = (context.client()?, &context.output);
            let mut jobs = Vec::new();
            if let Some(rival) = from.filter(|it| *it != version.number) {
                let contenders = [version.number, rival].map(|number| contender(&model, number));
                jobs = Box::pin(evaluate_versions(context, &requests, &contenders)).await?;
            }
            let deciding = Box::pin(async {
                // Versions with equal weights share their stored tests.
                let distinct = Vec::from_iter(BTreeSet::from_iter(jobs.iter().copied()));
                if !distinct.is_empty() {
                    let ended = until_ended(&client, &distinct, output).await?;
                    require_all_succeeded(&client, &ended).await?;
                }
                let request = PromoteRequest {
                    version: version.clone(),
                    alias: self.alias.clone(),
                    from,
                    tests: pairs(files.iter().map(|it| it.0), &requests, &jobs),
                    user: named_user(&client),
                };
                let promotion = Models(&client).promote(&request).await?;
                let text = promotion_lines(&promotion).join("\n");
                let quiet = if promotion.has_alias() { version.to_string() } else { String::new() };
                output
                    .result(&text, &quiet, || to_json(&PromotionJson { promotion: &promotion }))?;
                if promotion.has_alias() {
                    Ok(())
                } else {
                    Err(Failure::Status(ExitCode::from(NOT_PROMOTED)))
                }
            });
            self.timeout.limit(&client, deciding).await
        };
        block_on(Box::pin(command))
    }

    /// Returns the new version and its model. A user who may not move the alias gets no tests.
    async fn find(&self, context: &Context) -> Result<(VersionId, ModelView), Failure> {
        let client = context.client()?;
        let id = Models(&client).version(&self.target).await?.id;
        let model = Models(&client).get(&id.name).await?;
        if !model.can_change {
            let why =
                format!("only the owner of model `{}` and admins can move its aliases", id.name);
            return Err(Failure::new("denied", why));
        }
        Ok((id, model))
    }
}

fn contender(model: &ModelView, number: u64) -> Contender {
    let tests = model.versions.iter().filter(|it| it.number == number).flat_map(|it| &it.tests);
    let id = VersionId { name: model.name.clone(), number };
    Contender { id, evaluations: tests.map(|it| it.evaluation).collect() }
}

/// Gives each demand and its request their two `jobs`, of which the candidate's comes first.
fn pairs(
    demands: impl Iterator<Item = GateDemand>,
    requests: &[EvalRequest],
    jobs: &[JobId],
) -> Vec<GateJobs> {
    let pair = |((demand, request), jobs): ((GateDemand, &EvalRequest), &[JobId])| GateJobs {
        demand,
        candidate: jobs[0],
        incumbent: jobs[1],
        goal: request.directions.unusual_goal(),
    };
    demands.zip(requests).zip(jobs.chunks(2)).map(pair).collect()
}
