//! `fleetune demo`: a complete workflow on embedded files, from a recipe to generated text.
//!
//! ```text
//!   files ─▶ fleet (coordinator, two agents) ─▶ sweep ─▶ placement ─▶ training
//!         ─▶ merge ─▶ answers before and after
//! ```

mod cluster;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use fleetune_agent::private_tempdir;
use fleetune_compute::GpuInfo;
use fleetune_model::generate::Generator;
use fleetune_proto::client::watch::JobEvent;
use fleetune_shared::view::{Explanation, JobFilter, JobPhase, JobSummary, JobView};
use fleetune_shared::{ByteSize, JobId, Submission};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::inference::generate::greedy;
use crate::commands::options::device::usable_gpu;
use crate::commands::results::merge;
use crate::commands::submission::{SendArgs, Submitter};
use crate::commands::training::sweep;
use crate::context::{Context, block_on_to_the_end};
use crate::demo_assets;
use crate::fleet::{
    FollowMode, JobWeights, MultiJobWatch, follow, format_metrics, init_logging, pull, result_of,
    shutdown_signal, sweep_json,
};
use crate::output::{
    AdapterList, AgentList, Answer, Answers, Bars, Colour, ExplanationReport, Field, Mode, Output,
    Show, Style, Table, sanitize, seconds, to_json,
};
use crate::recipe::{RecipeOnDisk, keep_caches_in};
use cluster::LocalCluster;

/// Show a complete workflow on this machine alone: train, store, merge and answer.
///
/// A coordinator and two agents with declared GPUs run a sweep of three jobs on a tiny model. One
/// adapter is merged, and the base model and the merged model complete the same prompts. The demo
/// removes its fleet at the end.
#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Keep the demo's folder and print its path
    #[arg(long)]
    keep: bool,
}

impl Demo {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        init_logging("error");
        let folder = private_tempdir(&std::env::temp_dir(), "fleetune-demo-")
            .map_err(|error| Failure::new("io", format!("a temporary folder: {error}")))?;
        // Dropping `folder` removes it, also after an error.
        let path = folder.path().to_owned();
        keep_caches_in(path.join("cache"));
        let result = block_on_to_the_end(Box::pin(run_until_interrupted(context.output, path)));
        if self.keep {
            let kept = folder.keep();
            context.output.note(&format!("kept {}", kept.display()));
        }
        result
    }
}

/// Runs the demo until it ends or Ctrl-C is pressed, then stops the fleet.
async fn run_until_interrupted(output: Output, folder: PathBuf) -> Result<(), Failure> {
    let stop = tokio::spawn(shutdown_signal());
    let gpu = usable_gpu(&output);
    let cluster = LocalCluster::start(&folder, gpu.as_ref()).await?;
    let outcome = tokio::select! {
        outcome = Box::pin(run_steps(&output, &cluster, &folder, gpu.as_ref())) => outcome,
        _ = stop => Err(Failure::Interrupted(Some("the demo was stopped and cleaned up".into()))),
    };
    outcome.and(cluster.stop().await)
}

/// Prints the demo's report in table mode. The other output modes print only results.
struct DemoPrinter<'a>(&'a Output);

impl DemoPrinter<'_> {
    /// Returns the style for text that is indented by two columns.
    fn style(&self) -> Style {
        self.0.style().narrower(2)
    }

    fn heading(&self, text: &str) -> Result<(), Failure> {
        let text = self.0.style().paint(Colour::Strong, text);
        self.print(&format!("\n{text}"))
    }

    fn print(&self, text: &str) -> Result<(), Failure> {
        match self.0.mode {
            Mode::Table => self.0.line(text),
            Mode::Json | Mode::Quiet => Ok(()),
        }
    }

    fn show(&self, what: &impl Show) -> Result<(), Failure> {
        let table = what.table(self.style());
        self.print(&indented(&table))
    }
}

fn indented(text: &str) -> String {
    text.lines()
        .map(|line| format!("  {line}").trim_end().to_owned())
        .collect::<Vec<_>>()
        .join("\n")
}

async fn run_steps(
    output: &Output,
    cluster: &LocalCluster,
    folder: &Path,
    gpu: Option<&GpuInfo>,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let narrator = DemoPrinter(output);
    let client = &cluster.client;
    demo_assets::unpack(folder)?;

    narrator.print("A coordinator and two agents run in this process.")?;
    narrator.print(&match gpu {
        None => "Both GPUs are declared: the CPU computes within their memory.".into(),
        Some(gpu) => format!(
            "One offers {}. The other GPU is declared: the CPU computes within its memory.",
            gpu.name
        ),
    })?;
    narrator.heading("1  The fleet")?;
    narrator.show(&AgentList::new(&cluster.agents().await?))?;

    narrator.heading("2  A sweep of three jobs, each sized on its own")?;
    let disk = RecipeOnDisk::read(&folder.join("recipe.yaml"))?;
    let mut submitter = Submitter::new(&SendArgs::default(), &output.silent());
    let spec = sweep::specify(&mut submitter, &disk, |_, _, verdict| verdict.map(drop))?;
    let name = submitter.send(client, Submission::Sweep(Box::new(spec))).await?.group;
    let count = client.sweep(&name).await?.trials_max as usize;
    let (jobs, explanations) = placed(cluster, count).await?;
    let ids: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
    let placement = Placement { jobs: &jobs, explanations: &explanations };
    narrator.print(&indented(&placement.table(narrator.style())))?;
    let largest = jobs.iter().max_by_key(|job| job.vram_bytes_needed);
    if let Some(job) = largest {
        narrator.print(&format!("\n  Memory for the largest job, {}:", job.id))?;
        let explained = ExplanationReport::new(&explanations[&job.id], job.agent.as_ref());
        narrator.print(&indented(&explained.numbers(narrator.style())))?;
    }

    narrator.heading("3  Training")?;
    let jobs = train(output, cluster, &ids).await?;
    if let Some(job) = jobs.iter().find(|job| job.phase != JobPhase::Succeeded) {
        crate::commands::submission::require_success(job)?;
    }
    let jobs: Vec<JobSummary> = jobs.iter().map(JobSummary::from).collect();
    let results = sweep::table(client, &name).await?;
    narrator.print("")?;
    narrator.show(&results)?;

    narrator.heading("4  Adapters, stored by the coordinator under the hashes of their bytes")?;
    narrator.show(&AdapterList(&jobs))?;

    let best = results.sweep.best().and_then(|best| best.job);
    let best =
        best.ok_or_else(|| Failure::new("internal", "no job of the demo left an adapter"))?;
    narrator.heading(&format!("5  The best one, of job {best}, merged into its base"))?;
    let merge = merge::merge_of(JobWeights::of(client, best, None).await?)?;
    let merged = submitter.send(client, Submission::Jobs(vec![merge])).await?;
    let (merge_job, _) =
        follow(client, merged.ids()[0], FollowMode::Progress, &output.silent()).await?;
    crate::commands::submission::require_success(&merge_job)?;
    let difference = merge_job.summary.as_ref().and_then(|s| s.merge_logit_difference);
    let (_, artifact) = result_of(client, merge_job.id).await?;
    let after = folder.join("merged");
    pull(client, &artifact, &after, output).await?;
    let checked = difference.map_or_else(String::new, |difference| {
        format!("; its logits differ from base + adapter by at most {difference:.1e}")
    });
    narrator.print(&format!(
        "  {} in {} files{checked}",
        artifact.bytes(),
        artifact.files.len()
    ))?;

    narrator.heading("6  The same prompts, answered by the base and by the merged model")?;
    let answers = answers(folder.join("model"), after).await?;
    narrator.show(&answers)?;
    let took = begun.elapsed().as_secs_f64();
    narrator.print(&format!("\nAll of it took {}.", seconds(took)))?;
    let declared = match gpu {
        Some(_) => "",
        None => " --device cpu --gpu-name \"RTX 3080\"",
    };
    narrator.print(&format!(
        "Next: `fleetune up{declared}` here, then `fleetune submit RECIPE` in another terminal."
    ))?;
    match output.mode {
        Mode::Table => Ok(()),
        Mode::Json => output.json(to_json(&DemoJson {
            sweep: sweep_json(client, &results).await?,
            merge: MergeJson { job: merge_job.id.0, logit_difference: difference },
            answers: answers.json(),
            seconds: took,
        })),
        Mode::Quiet => output.line(&answers.quiet()),
    }
}

/// `demo` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct DemoJson {
    /// `sweep`, `seconds`: [The demo's sweep](#sweeps-and-pipelines), and the demo's duration.
    sweep: Value,
    merge: MergeJson,
    /// `answers.prompt`, `answers.before`, `answers.after`: Each prompt with its completion before
    /// and after training.
    answers: Value,
    seconds: f64,
}

#[derive(Serialize, JsonSchema)]
struct MergeJson {
    /// `job`, `logit_difference`: The job that merged the best adapter, and the largest change of a
    /// logit.
    job: u64,
    logit_difference: Option<f64>,
}

/// Waits up to 2 s until all jobs are placed. Returns the jobs and explanations of their placement.
async fn placed(
    cluster: &LocalCluster,
    count: usize,
) -> Result<(Vec<JobSummary>, BTreeMap<JobId, Explanation>), Failure> {
    let client = &cluster.client;
    let mut jobs = Vec::new();
    for _ in 0..100 {
        // The demo's fleet has no other jobs.
        jobs = client.jobs(JobFilter::default()).await?.jobs;
        jobs.reverse();
        if jobs.iter().filter(|job| job.agent.is_some()).count() == count {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    let mut explanations = BTreeMap::new();
    for job in &jobs {
        let mut explanation = client.explain(job.id).await?;
        explanation.gpus.sort_by_key(|gpu| gpu.gpu.vram_bytes_total);
        explanations.insert(job.id, explanation);
    }
    Ok((jobs, explanations))
}

/// Table of the GPUs that each job fits on, and of its placement.
struct Placement<'a> {
    jobs: &'a [JobSummary],
    explanations: &'a BTreeMap<JobId, Explanation>,
}

impl Placement<'_> {
    fn table(&self, style: Style) -> String {
        let gpus = self.explanations.values().next().map(|e| &e.gpus[..]).unwrap_or_default();
        let mut columns = vec!["job".to_owned(), "sets".into(), ">needs".into()];
        columns.extend(gpus.iter().map(|gpu| format!("{} holds", gpu.agent)));
        columns.push("placed on".into());
        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
        let mut table = Table::new(style, &columns);
        for job in self.jobs {
            let sets = job.sweep_keys.iter().map(|(key, value)| format!("{}={value}", short(key)));
            let sets: Vec<String> = sets.collect();
            let mut row = vec![
                job.id.to_string().into(),
                sanitize(&sets.join(" ")).into(),
                job.vram_bytes_needed.to_string().into(),
            ];
            for gpu in gpus {
                let usable = gpu.gpu.vram_bytes_total.0 - gpu.vram_bytes_margin.0;
                let (word, colour) = match job.vram_bytes_needed.0 <= usable {
                    true => ("fits", Colour::Good),
                    false => ("too small", Colour::Bad),
                };
                row.push(Field::new(format!("{}, {word}", ByteSize(usable)), colour));
            }
            row.push(match (&job.agent, &job.waiting) {
                (Some(agent), _) => agent.to_string().into(),
                (None, Some(why)) => sanitize(why).into(),
                (None, None) => "–".into(),
            });
            table.row_of(row);
        }
        table.text("")
    }
}

/// Shortens a recipe key for the table.
fn short(key: &str) -> &str {
    match key {
        "per_device_train_batch_size" => "batch",
        "learning_rate" => "rate",
        other => other,
    }
}

/// Shows every job's progress until all have ended.
async fn train(
    output: &Output,
    cluster: &LocalCluster,
    ids: &[JobId],
) -> Result<Vec<JobView>, Failure> {
    let mut watch = MultiJobWatch::watch(&cluster.client, ids);
    let mut bars = Bars::new(output);
    let mut jobs: BTreeMap<JobId, JobView> = BTreeMap::new();
    while let Some((id, event)) = watch.next().await? {
        match event {
            JobEvent::Job(job) => {
                let again = jobs.get(&id).is_some_and(|before| before.attempt < job.attempt);
                if again && let Some(failure) = &job.failure {
                    bars.note(&format!("  job {id}: {}", sanitize(&failure.message)));
                }
                jobs.insert(id, *job);
            }
            JobEvent::Metrics(metrics) => {
                let Some(job) = jobs.get_mut(&id) else { continue };
                let agent = job.agent.as_ref().map_or("–", |agent| agent.as_str());
                let name = format!("job {id} on {agent}");
                let total = job.steps_total.unwrap_or(metrics.step);
                bars.at(id.0, &name, metrics.step, total, &format_metrics(&metrics));
                job.latest = Some(metrics);
            }
            JobEvent::Log(_) | JobEvent::Samples(_) => {}
        }
    }
    bars.leave();
    Ok(jobs.into_values().collect())
}

/// Maximum tokens in an answer.
const TOKENS_MAX: usize = 40;

/// Answers the prompts with both models. Greedy decoding leaves training as the only difference.
async fn answers(before: PathBuf, after: PathBuf) -> Result<Answers, Failure> {
    let asking = tokio::task::spawn_blocking(move || {
        let (before, after) = (Generator::load(&before, None)?, Generator::load(&after, None)?);
        let answer = |prompt: &&str| {
            Ok(Answer {
                prompt: (*prompt).to_owned(),
                before: greedy(&before, prompt, TOKENS_MAX)?,
                after: greedy(&after, prompt, TOKENS_MAX)?,
            })
        };
        demo_assets::PROMPTS.iter().map(answer).collect::<Result<Vec<_>, Failure>>()
    });
    let answers = asking.await.map_err(|error| Failure::new("internal", error.to_string()))?;
    Ok(Answers(answers?))
}
