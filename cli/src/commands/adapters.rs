//! `fleetune adapters`.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use fleetune_proto::Client;
use fleetune_shared::peft::Lint;
use fleetune_shared::view::{JobFilter, JobView};
use fleetune_shared::{AdapterConfig, Artifact, ArtifactKind, ByteSize};
use serde_json::{Value, json};

use super::combine::Combine;
use super::length::Length;
use super::remove::Remove;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, pull, result_of};
use crate::output::{AdapterCard, AdapterList, Show, Style, sanitize_line};
use crate::recipe::fetch_adapter;

/// Lists, downloads, inspects and combines adapters and models.
#[derive(Debug, Args)]
pub(crate) struct Adapters {
    #[command(subcommand)]
    what: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the results of jobs that succeeded, newest first
    List(Length),
    /// Download a job's adapter or merged model, verify every file by its hash, and add the metrics
    /// and the report
    Pull {
        /// A job: 7, last
        #[arg(value_name = "JOB")]
        job: Selector,
        /// Folder for the downloaded files
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Show an adapter's rank, modules, size and origin, and its compatibility with PEFT, vLLM and
    /// llama.cpp
    Show {
        /// A job (7, last), a folder with adapter_config.json, or an adapter of the hub
        #[arg(value_name = "JOB|DIR")]
        what: String,
    },
    /// Combine adapters of one base model into one
    Combine(Combine),
    /// Remove results and all other stored files that only their jobs need; the jobs and their logs
    /// stay
    Remove(Remove),
}

const CONFIG: &str = "adapter_config.json";

impl Adapters {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self.what.unwrap_or(Action::List(Length::default())) {
            Action::List(length) => {
                let stored = JobFilter {
                    limit: length.limit(context.output.mode),
                    results: true,
                    ..JobFilter::default()
                };
                let page = context.client()?.jobs(stored).await?;
                context.output.show(&AdapterList(&page.jobs))?;
                let more = page.total.saturating_sub(page.jobs.len() as u64);
                if more > 0 {
                    let how = "`fleetune adapters list --limit N` lists more, `--all` all";
                    context.output.note(&format!("{more} more; {how}"));
                }
                Ok(())
            }
            Action::Pull { job, out } => {
                let client = context.client()?;
                let id = job.resolve_one(&client).await?;
                let (job, artifact) = result_of(&client, id).await?;
                let replaced = differing_files(&artifact, &out)?;
                if !replaced.is_empty() {
                    let (folder, names) = (out.display(), replaced.join(", "));
                    context.output.note(&format!(
                        "warning: {folder} holds another result; job {id} replaces its {names}"
                    ));
                }
                pull(&client, &artifact, &out, &context.output).await?;
                write_history(&client, &job, &out).await?;
                context.output.show(&Pulled {
                    title: format!("job {id} {}", sanitize_line(&job.name)),
                    out,
                    files: artifact.files.len(),
                    bytes: artifact.bytes(),
                    replaced,
                })
            }
            Action::Combine(combine) => combine.run(context).await,
            Action::Remove(remove) => remove.files(context).await,
            Action::Show { what } => {
                let folder = Path::new(&what);
                let gpu = match what.parse::<Selector>() {
                    Ok(selector) if !folder.is_dir() => {
                        from_fleet(&context.client()?, selector).await?
                    }
                    _ => from_disk(&fetch_adapter(context, folder).await?)?,
                };
                context.output.show(&gpu)
            }
        }
    }
}

/// Returns the names of an artifact's files that a folder holds with other content.
fn differing_files(artifact: &Artifact, folder: &Path) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for file in &artifact.files {
        let path = folder.join(file.name.as_str());
        let hash = |found| Ok(blake3::Hasher::new().update_reader(found)?.finalize());
        match File::open(&path).and_then(hash) {
            Ok(hash) if hash != file.blob.0 => names.push(file.name.to_string()),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Failure::io(&path, &error));
            }
            _ => {}
        }
    }
    Ok(names)
}

/// Writes the metrics and the totals of a job, named and formatted as by `fleetune train`.
async fn write_history(client: &Client, job: &JobView, out: &Path) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for step in client.metrics(job.id).await? {
        lines.extend(serde_json::to_vec(&step).unwrap_or_default());
        lines.push(b'\n');
    }
    let report = job.summary.as_ref().and_then(|summary| serde_json::to_vec_pretty(summary).ok());
    let files = [("metrics.jsonl", Some(lines).filter(|l| !l.is_empty())), ("report.json", report)];
    for (name, content) in files {
        if let Some(content) = content {
            let path = out.join(name);
            std::fs::write(&path, content).map_err(|error| Failure::io(&path, &error))?;
        }
    }
    Ok(())
}

fn parse(place: &str, text: &str) -> Result<AdapterConfig, Failure> {
    AdapterConfig::read(text).map_err(|why| Failure::new("input", format!("{place}: {why}")))
}

fn from_disk(folder: &Path) -> Result<AdapterCard, Failure> {
    let path = folder.join(CONFIG);
    let text = std::fs::read_to_string(&path).map_err(|error| {
        Failure::io(&path, &error)
            .hint("name a job such as 7, or a folder with adapter_config.json")
    })?;
    let weights = folder.join("adapter_model.safetensors");
    let bytes = std::fs::metadata(&weights).map_err(|error| Failure::io(&weights, &error))?.len();
    let config = parse(&path.display().to_string(), &text)?;
    let loaded = fleetune_model::adapter::load(folder);
    let (config, lints) = match loaded.and_then(|adapter| adapter.vocabulary().map(|_| adapter)) {
        Ok(adapter) => (adapter.config().clone(), adapter.config().lints()),
        Err(error) => (config, Lint::for_all(&error.to_string())),
    };
    Ok(AdapterCard {
        title: folder.display().to_string(),
        config,
        bytes: ByteSize(bytes),
        lineage: None,
        lints,
    })
}

async fn from_fleet(client: &Client, selector: Selector) -> Result<AdapterCard, Failure> {
    let id = selector.resolve_one(client).await?;
    let (job, artifact) = result_of(client, id).await?;
    if artifact.kind != ArtifactKind::Adapter {
        let message = format!("job {id} made a whole model, not an adapter");
        return Err(Failure::new("refused", message)
            .hint(format!("`fleetune adapters pull {id} --out DIR` fetches it")));
    }
    let Some(file) = artifact.files.iter().find(|file| file.name.as_str() == CONFIG) else {
        return Err(Failure::new("input", format!("job {id}: its adapter has no {CONFIG}")));
    };
    let folder = tempfile::tempdir().map_err(|error| Failure::io(Path::new("/tmp"), &error))?;
    let path = folder.path().join(CONFIG);
    client.download(file.blob, file.bytes, &path, |_, _| {}).await?;
    let text = std::fs::read_to_string(&path).map_err(|error| Failure::io(&path, &error))?;
    let config = parse(&format!("job {id}"), &text)?;
    Ok(AdapterCard {
        title: format!("job {id} {}", sanitize_line(&job.name)),
        lints: config.lints(),
        config,
        bytes: artifact.bytes(),
        lineage: job.lineage,
    })
}

/// Result of a download.
struct Pulled {
    title: String,
    out: PathBuf,
    files: usize,
    bytes: ByteSize,
    /// Files of another result that were overwritten.
    replaced: Vec<String>,
}

impl Show for Pulled {
    fn table(&self, _style: Style) -> String {
        let (files, bytes, out) = (self.files, self.bytes, self.out.display());
        format!("{}: {files} files, {bytes}, verified, in {out}", self.title)
    }

    fn json(&self) -> Value {
        json!({"path": self.out, "files": self.files, "bytes": self.bytes, "replaced": self.replaced})
    }

    fn quiet(&self) -> String {
        self.out.display().to_string()
    }
}
