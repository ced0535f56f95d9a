//! `fleetune merge`.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use fleetune_card::ModelCard;
use fleetune_convert::merge::rounding::MergeRounding;
use fleetune_convert::merge::rounding::MergedChange;
use fleetune_convert::merge::run::{merge_with_rounding, require_towers};
use fleetune_proto::{Client, ClientError};
use fleetune_shared::registry::VersionDetails;
use fleetune_shared::{
    ArtifactKind, JobId, JobSpec, MergeOnto, MergeOrder, MergeSpec, Notice, Submission,
    TrainerEvent, Work,
};
use fleetune_train::Observer;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::options::model::{BASE_HELP, result_in_fleet};
use crate::commands::options::overwrite::OverwriteArgs;
use crate::commands::submission::{SendArgs, Submitter};
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::fleet::{FollowMode, JobWeights, Selector, version_unless_job};
use crate::model_card::{add_card, card_of_merge};
use crate::output::{Output, seconds, to_json};
use crate::recipe::{adapter_path, base_path, card_of_adapter, local_path, weights_of_training};

/// Flags that only a merge on this machine takes.
const LOCAL_FLAGS: [&str; 7] = [
    "base",
    "out",
    "onto",
    "rounding",
    "bnb_4bit_quant_type",
    "bnb_4bit_use_double_quant",
    "allow_other_base",
];

/// Merge an adapter into its base model.
///
/// It then compares the merged model's logits with those of the base model with the adapter.
///
/// With --out, it runs on this machine. With --fleet, it runs in the fleet, and the
/// merged model is stored as that job's result.
///
/// `adapters combine` makes one adapter of several, and `merge-models` one model of several.
#[derive(Debug, Args)]
pub(crate) struct Merge {
    /// An adapter: a folder, a name of the Hugging Face hub, or a result such as 7, last, 7@best,
    /// job:NAME, sweep:NAME or model:NAME@ALIAS
    #[arg(value_name = "MODEL")]
    named: PathBuf,
    #[arg(long, value_name = "MODEL", help = BASE_HELP)]
    base: Option<PathBuf>,
    /// Folder for the merged model
    #[arg(long, value_name = "DIR", conflicts_with_all = ["wait", "priority"])]
    out: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Base weights that the adapter is added to, and the data type of the result
    #[arg(long, value_name = "HOW", default_value = "as-stored")]
    onto: MergeTarget,
    /// Rounding of changed weights to 16 bits [default: nearest, or stochastic if that would lose
    /// more than 5 % of the adapter's change]
    #[arg(long, value_name = "HOW")]
    rounding: Option<Rounding>,
    /// 4-bit data type, for dequantized-4bit
    #[arg(long, value_name = "TYPE", default_value = "nf4")]
    bnb_4bit_quant_type: CodeBook,
    /// Quantise the scales as well, for dequantized-4bit
    #[arg(long)]
    bnb_4bit_use_double_quant: bool,
    /// Merge even if the adapter was trained on another base model
    #[arg(long)]
    allow_other_base: bool,
    /// Run as a job of the fleet, on a result or a checkpoint that it stores
    #[arg(long, conflicts_with_all = LOCAL_FLAGS)]
    fleet: bool,
    #[command(flatten, next_help_heading = "With --fleet")]
    send: SendArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum MergeTarget {
    /// The base's weights in their own data types
    AsStored,
    /// The weights that the adapter was trained on, with the 4-bit keys of its recipe
    AsTrained,
    /// The base's weights, stored as float32
    Float32,
    /// The base's weights, stored as bfloat16
    Bfloat16,
    /// The weights QLoRA trained on: quantised to 4 bits and dequantised
    #[value(name = "dequantized-4bit")]
    Dequantized4bit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CodeBook {
    Nf4,
    Fp4,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Rounding {
    /// To the nearest value, as in PEFT
    Nearest,
    /// Up or down with a fixed seed, which keeps small changes on average
    Stochastic,
}

impl Merge {
    /// Returns `None` if the adapter's recipe decides.
    fn onto(&self) -> Option<MergeOnto> {
        Some(match self.onto {
            MergeTarget::AsTrained => return None,
            MergeTarget::AsStored => MergeOnto::AsStored,
            MergeTarget::Float32 => MergeOnto::Float32,
            MergeTarget::Bfloat16 => MergeOnto::Bfloat16,
            MergeTarget::Dequantized4bit => MergeOnto::Dequantized4bit {
                fp4: self.bnb_4bit_quant_type == CodeBook::Fp4,
                double: self.bnb_4bit_use_double_quant,
            },
        })
    }

    fn ignores_4bit_flags(&self) -> bool {
        (self.bnb_4bit_quant_type == CodeBook::Fp4 || self.bnb_4bit_use_double_quant)
            && !matches!(self.onto, MergeTarget::Dequantized4bit)
    }

    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let onto = self.onto();
        if self.ignores_4bit_flags() {
            return Err(Failure::usage("the --bnb-4bit flags need `--onto dequantized-4bit`"));
        }
        let rounding = self.rounding.map(|rounding| match rounding {
            Rounding::Nearest => MergeRounding::Nearest,
            Rounding::Stochastic => MergeRounding::Stochastic,
        });
        let name = self.named;
        if self.fleet {
            let job = result_in_fleet(&name.to_string_lossy())?;
            return block_on(run_in_fleet(context, job, &self.send));
        }
        let Some(out) = self.out else {
            return Err(Failure::usage("give --out DIR to merge on this machine, or --fleet"));
        };
        self.send.refuse_without("--fleet")?;
        let model = match self.base {
            Some(base) => local_path(context, &base)?,
            None => base_path(context, &name)?,
        };
        let adapter = adapter_path(context, &name)?;
        let onto = onto.map_or_else(|| weights_of_training(context, &name, &adapter), Ok)?;
        let order = MergeOrder { model, adapter, out, onto, other_base: self.allow_other_base };
        run_locally(context, self.overwrite, &name, order, rounding)
    }
}

fn run_locally(
    context: &Context,
    overwrite: OverwriteArgs,
    name: &Path,
    order: MergeOrder,
    rounding: Option<MergeRounding>,
) -> Result<(), Failure> {
    let folder = overwrite.folder(&order.out, [&order.model, &order.adapter])?;
    require_towers(&order)?;
    // The adapter's recipe and scores say nothing of another base.
    let adapter = match order.other_base {
        true => Ok(ModelCard::default()),
        false => block_on_to_the_end(card_of_adapter(context, name, &order.adapter)),
    };
    let write = || merge_with_rounding(&order, rounding, &mut LogObserver(&context.output));
    let (summary, change) = folder.write(&context.output, write)?;
    let card = adapter.and_then(|adapter| card_of_merge(&order.out, vec![adapter], false));
    add_card(&order.out, card, &context.output);
    let checked = summary.merge_logit_difference.map_or_else(String::new, |difference| {
        format!("; logits differ from base + adapter by at most {difference:.1e}")
    });
    let text = format!(
        "merged into {} in {}, {} at its peak{checked}",
        order.out.display(),
        seconds(summary.seconds),
        summary.memory_bytes_peak
    );
    let json = || to_json(&Merged { path: &order.out, summary, change: Some(change) });
    context.output.wrote(&order.out, &text, json)
}

/// The commands that merge adapters or models on this machine print these keys, and `export` prints
/// [other ones](#gguf-exports).
#[derive(Serialize, JsonSchema)]
pub(crate) struct Merged<'a, Summary> {
    /// The written folder.
    pub(super) path: &'a Path,
    /// The totals of the merge.
    pub(super) summary: Summary,
    /// From `merge`, the `rounding`, the share of the adapter's change that is `kept`, and the
    /// `noise` and `stored_norm` as multiples of that change.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    pub(super) change: Option<MergedChange>,
}

/// Observer that prints the engine's log messages.
pub(crate) struct LogObserver<'a>(pub(crate) &'a Output);

impl Observer for LogObserver<'_> {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.0.log_line(&message);
        }
    }
}

async fn run_in_fleet(context: &Context, job: Selector, send: &SendArgs) -> Result<(), Failure> {
    let client = context.client()?;
    let mut submitter = Submitter::new(send, &context.output);
    let spec = match version_unless_job(&client, &job.reference.to_string()).await? {
        Some(version) => submitter.stored_work(merge_of_version(&version)?, None),
        None => {
            let weights = job.weights(&client, None).await?;
            weights.announce(&context.output);
            let id = weights.job.id;
            submitter.stored_work(merge_of(weights)?, Some(id))
        }
    };
    let (submission, output) = (Submission::Jobs(vec![spec]), &context.output);
    if send.dry_run || !send.waits() || send.follow_mode() == FollowMode::Everything {
        return Box::pin(submitter.finish(&client, submission)).await;
    }
    let submitted = Box::pin(submitter.send(&client, submission)).await?;
    let waiting = Box::pin(async {
        Box::pin(send.follow_each(&client, &submitted, output)).await?;
        for id in submitted.ids() {
            if let Err(why) = Box::pin(repeat_report(&client, id, output)).await {
                output.notice(&Notice::warning(format!("cannot read the log of job {id}: {why}")));
            }
        }
        Ok(())
    });
    send.timeout.limit(&client, waiting).await
}

/// Prints the log of a merge job, which has the few lines that a local merge prints.
async fn repeat_report(client: &Client, id: JobId, output: &Output) -> Result<(), ClientError> {
    let mut log = client.logs(id, false);
    while let Some(line) = log.next().await? {
        output.log_line(&line.text);
    }
    Ok(())
}

/// Builds the job that merges another job's adapter. Its inputs are that job's model and adapter.
pub(crate) fn merge_of(weights: JobWeights) -> Result<JobSpec, Failure> {
    let (name, artifact, job) = (weights.name_of_work("merge"), weights.files(), weights.job);
    let id = job.id;
    if artifact.kind != ArtifactKind::Adapter {
        let message = format!("job {id} made a whole model, there is nothing to merge");
        return Err(Failure::new("refused", message)
            .hint(format!("`fleetune adapters pull {id} --out DIR` fetches it")));
    }
    let work = Work::Merge(MergeSpec { adapter_of: Some(id) });
    let spec = JobSpec::new(name, work, artifact.as_inputs(&job.inputs), job.model.clone());
    Ok(JobSpec { priority: job.priority, ..spec })
}

/// Builds the job that merges a registered adapter. The job's name records the version.
fn merge_of_version(VersionDetails { id, version }: &VersionDetails) -> Result<JobSpec, Failure> {
    if version.weights.kind() != ArtifactKind::Adapter {
        let message = format!("{id} is a whole model, there is nothing to merge");
        return Err(Failure::new("refused", message)
            .hint(format!("`fleetune adapters pull {id} --out DIR` fetches it")));
    }
    let (work, weights) = (Work::Merge(MergeSpec { adapter_of: None }), &version.weights);
    Ok(JobSpec::new(format!("merge of {id}"), work, weights.inputs(), weights.model.clone()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        merge: Merge,
    }

    #[test]
    fn flags_for_4_bits_need_their_target() {
        for (flags, expected) in [
            ("--onto float32", false),
            ("--bnb-4bit-quant-type fp4", true),
            ("--bnb-4bit-use-double-quant --onto as-trained", true),
            ("--bnb-4bit-use-double-quant --onto dequantized-4bit", false),
        ] {
            let line = Line::try_parse_from(format!("merge a --out o {flags}").split(' ')).unwrap();
            assert_eq!(line.merge.ignores_4bit_flags(), expected, "{flags}");
        }
    }
}
