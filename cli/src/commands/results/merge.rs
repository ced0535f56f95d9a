//! `fleetune merge`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use fleetune_convert::merge::merge;
use fleetune_shared::{
    ArtifactKind, Input, InputRole, JobSpec, MergeOnto, MergeOrder, MergeSpec, TrainSummary,
    TrainerEvent, Weights, Work,
};
use fleetune_train::Observer;
use serde_json::{Value, json};

use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{FollowMode, JobWeights, Selector, follow, parse_weights, submit};
use crate::output::{JobCard, Output, Show, Style, sanitize, seconds};
use crate::recipe::{adapter_path, base_path, local_path};

/// Merges an adapter into its base model and compares the merged model's logits with those of the
/// base model with the adapter.
///
/// With --adapter and --out, it runs on this machine. With --job, it runs in the fleet, and
/// the merged model is stored as that job's result.
#[derive(Debug, Args)]
pub(crate) struct Merge {
    /// Base model: a folder, a GGUF file, a model of the Hugging Face hub, or job:N [default: the
    /// base of the adapter]
    #[arg(long, value_name = "PATH")]
    base: Option<PathBuf>,
    /// An adapter's folder, or a job such as job:7 or job:7@best
    #[arg(long, value_name = "DIR", required_unless_present = "job")]
    adapter: Option<PathBuf>,
    /// Folder for the merged model
    #[arg(long, value_name = "DIR", required_unless_present = "job")]
    out: Option<PathBuf>,
    /// Base weights that the adapter is added to, and the data type of the result
    #[arg(long, value_name = "HOW", default_value = "as-stored", conflicts_with = "job")]
    onto: MergeTarget,
    /// 4-bit data type, for dequantized-4bit
    #[arg(long, value_name = "TYPE", default_value = "nf4", conflicts_with = "job")]
    bnb_4bit_quant_type: CodeBook,
    /// Quantise the scales as well, for dequantized-4bit
    #[arg(long, conflicts_with = "job")]
    bnb_4bit_use_double_quant: bool,
    /// Merge even if the adapter was trained on another base model
    #[arg(long, conflicts_with = "job")]
    allow_other_base: bool,
    /// Merge the adapter of this job in the fleet: 7, last
    #[arg(long, value_name = "JOB", conflicts_with_all = ["base", "adapter", "out"])]
    job: Option<Selector>,
    /// With --job: best or latest [default: the result, or else the latest weights]
    #[arg(long, value_name = "WHICH", value_parser = parse_weights, conflicts_with = "adapter")]
    weights: Option<Weights>,
    /// Wait until the merge job has ended
    #[arg(long, conflicts_with = "adapter")]
    wait: bool,
    /// Priority of the merge job [default: that of --job]
    #[arg(long, conflicts_with = "adapter", allow_negative_numbers = true)]
    priority: Option<i32>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum MergeTarget {
    /// The base's weights in their own data types
    AsStored,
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

impl Merge {
    fn onto(&self) -> MergeOnto {
        match self.onto {
            MergeTarget::AsStored => MergeOnto::AsStored,
            MergeTarget::Float32 => MergeOnto::Float32,
            MergeTarget::Bfloat16 => MergeOnto::Bfloat16,
            MergeTarget::Dequantized4bit => MergeOnto::Dequantized4bit {
                fp4: self.bnb_4bit_quant_type == CodeBook::Fp4,
                double: self.bnb_4bit_use_double_quant,
            },
        }
    }

    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let onto = self.onto();
        match (self.base, self.adapter, self.out, self.job) {
            (base, Some(adapter), Some(out), None) => {
                let model = match base {
                    Some(base) => local_path(context, &base)?,
                    None => base_path(context, &adapter)?,
                };
                let adapter = adapter_path(context, &adapter)?;
                let other_base = self.allow_other_base;
                run_locally(context, MergeOrder { model, adapter, out, onto, other_base })
            }
            (.., Some(job)) => block_on_to_the_end(run_in_fleet(
                context,
                job,
                self.weights,
                self.priority,
                self.wait,
            )),
            _ => Err(Failure::usage("give --adapter and --out, or --job")),
        }
    }
}

fn run_locally(context: &Context, order: MergeOrder) -> Result<(), Failure> {
    let summary = merge(&order, &mut LogObserver(&context.output))?;
    context.output.show(&Merged { out: &order.out, summary: &summary })
}

/// Observer that prints the engine's log messages.
pub(crate) struct LogObserver<'a>(pub(crate) &'a Output);

impl Observer for LogObserver<'_> {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.0.note(&sanitize(&message));
        }
    }
}

async fn run_in_fleet(
    context: &Context,
    job: Selector,
    choice: Option<Weights>,
    priority: Option<i32>,
    wait: bool,
) -> Result<(), Failure> {
    let client = context.client()?;
    let weights = JobWeights::of(&client, job.resolve_one(&client).await?, choice).await?;
    weights.announce(&context.output);
    let spec = merge_of(weights)?;
    let spec = JobSpec { priority: priority.unwrap_or(spec.priority), ..spec };
    let submitted = submit(&client, &[spec]).await?;
    submitted.refusal(context.output.style_notes())?;
    if !wait {
        return context.output.show(&submitted);
    }
    let id = submitted.ids()[0];
    let (job, _) = follow(&client, id, FollowMode::Progress, &context.output).await?;
    context.output.show(&JobCard::new(&job, &[]))?;
    crate::commands::training::submit::require_success(&job)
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
    let adapter = artifact.files.into_iter().map(|file| Input { role: InputRole::Adapter, file });
    let model = job.inputs.into_iter().filter(|input| input.role == InputRole::Model);
    let work = Work::Merge(MergeSpec { adapter_of: Some(id) });
    Ok(JobSpec {
        name,
        priority: job.priority,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        estimates: fleetune_estimate::estimate_work(&work, &job.model),
        work,
        inputs: model.chain(adapter).collect(),
        model: job.model,
    })
}

/// Result of a local merge.
struct Merged<'a> {
    out: &'a Path,
    summary: &'a TrainSummary,
}

impl Show for Merged<'_> {
    fn table(&self, _style: Style) -> String {
        let checked = self.summary.merge_logit_difference.map_or_else(String::new, |difference| {
            format!("; logits differ from base + adapter by at most {difference:.1e}")
        });
        format!(
            "merged into {} in {}, {} at its peak{checked}",
            self.out.display(),
            seconds(self.summary.seconds),
            self.summary.memory_bytes_peak
        )
    }

    fn json(&self) -> Value {
        json!({"path": self.out, "summary": self.summary})
    }

    fn quiet(&self) -> String {
        self.out.display().to_string()
    }
}
