//! `fleetune adapters`.

use std::path::Path;

use clap::{Args, Subcommand};
use fleetune_proto::Client;
use fleetune_shared::peft::{Lint, LintBase, Reader};
use fleetune_shared::recipe::TargetModules;
use fleetune_shared::{AdapterConfig, ArtifactKind, ByteSize, JobRef};

use super::card::Card;
use super::combine::Combine;
use super::list::List;
use super::publish::Publish;
use super::pull::Pull;
use crate::Failure;
use crate::commands::remove::Remove;
use crate::context::Context;
use crate::fleet::{Selector, base_files, scratch_folder};
use crate::model_card::card_of_job;
use crate::output::{AdapterCard, Output, names_vision, sanitize_line};
use crate::recipe::{fetch_adapter, lint_base_of_adapter, lint_base_of_files, result_in};

/// List, download, inspect, combine and remove adapters.
#[derive(Debug, Args)]
pub(crate) struct Adapters {
    #[command(subcommand)]
    what: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    List(List),
    Pull(Pull),
    /// Show an adapter's rank, modules, size, prompt and origin, and its compatibility with PEFT,
    /// vLLM and llama.cpp
    Show {
        /// A job (7, last, job:NAME), a folder with adapter_config.json, or an adapter of the hub
        #[arg(value_name = "JOB|DIR")]
        what: String,
    },
    Card(Card),
    Publish(Publish),
    /// Combine adapters of one base model into one
    Combine(Combine),
    /// Remove results; the jobs and their logs stay
    ///
    /// All other stored files that only their jobs need are removed too. It also removes the
    /// checkpoints of jobs without a result. Jobs that wait or run cannot be removed. The best
    /// trial of an unfinished sweep stays, and so do the results of a running pipeline's stages,
    /// also reused ones: `--ended-before` leaves them out, and naming them by number or by sweep is
    /// refused. Jobs with a tag of the coordinator's `--keep-tag` stay too.
    Remove(Remove),
}

const CONFIG: &str = "adapter_config.json";

impl Adapters {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self.what.unwrap_or_else(|| Action::List(List::default())) {
            Action::List(list) => Box::pin(list.run(context)).await,
            Action::Pull(pull) => pull.run(context).await,
            Action::Card(card) => card.run(context).await,
            Action::Publish(publish) => Box::pin(publish.run(context)).await,
            Action::Combine(combine) => combine.run(context).await,
            Action::Remove(remove) => remove.files(context).await,
            Action::Show { what } => {
                // With a prefix, the weights are downloaded and checked too.
                let card = match result_in(Path::new(""), &what)? {
                    Some(selector) if JobRef::prefixed(&what).is_none() => {
                        Box::pin(from_fleet(&context.client()?, selector, &context.output)).await?
                    }
                    _ => {
                        let folder = fetch_adapter(context, Path::new(&what)).await?;
                        let base = Box::pin(lint_base_of_adapter(context, &what, &folder)).await?;
                        from_disk(&folder, &base)?
                    }
                };
                context.output.show(&card)
            }
        }
    }
}

fn parse(place: &str, text: &str) -> Result<AdapterConfig, Failure> {
    AdapterConfig::read(text).map_err(|why| Failure::new("input", format!("{place}: {why}")))
}

fn lints_of(config: &AdapterConfig, base: &LintBase, adapts_vision: bool) -> Vec<Lint> {
    let mut lints = config.lints(base);
    if adapts_vision {
        let message = "LoRA in the vision tower or its projector may be left out without an error; \
                       merge it into its base and serve that";
        lints.extend(
            [Reader::Vllm, Reader::LlamaCpp].map(|reader| Lint { reader, message: message.into() }),
        );
    }
    lints
}

fn from_disk(folder: &Path, base: &LintBase) -> Result<AdapterCard, Failure> {
    let path = folder.join(CONFIG);
    let text = std::fs::read_to_string(&path).map_err(|error| {
        if error.kind() == std::io::ErrorKind::NotFound && folder.join("config.json").is_file() {
            let message = format!("{}: is a whole model, not an adapter", folder.display());
            return Failure::new("refused", message)
                .hint("`fleetune adapters card` prints the card of a trained or merged model");
        }
        Failure::io(&path, &error)
            .hint("name a job such as 7, or a folder with adapter_config.json")
    })?;
    let weights = folder.join("adapter_model.safetensors");
    let bytes = std::fs::metadata(&weights).map_err(|error| Failure::io(&weights, &error))?.len();
    let loaded = fleetune_model::adapter::load(folder);
    let checked = loaded.and_then(|adapter| {
        match base {
            LintBase::Folder { model, .. } => drop(adapter.vocabulary_on(model)?),
            LintBase::Gguf | LintBase::Unknown(_) => drop(adapter.table_rows()?),
        }
        let layers = adapter.towers().layers(adapter.config())?;
        let lints =
            lints_of(adapter.config(), base, layers.keys().any(|module| names_vision(module)));
        Ok((adapter.config().clone(), lints))
    });
    let (config, lints) = match checked {
        Ok(found) => found,
        Err(error) => {
            (parse(&path.display().to_string(), &text)?, Lint::for_all(&error.to_string()))
        }
    };
    Ok(AdapterCard {
        title: folder.display().to_string(),
        config,
        bytes: ByteSize(bytes),
        lineage: None,
        prompting: fleetune_data::saved_prompting(folder)?,
        lints,
    })
}

async fn from_fleet(
    client: &Client,
    selector: Selector,
    output: &Output,
) -> Result<AdapterCard, Failure> {
    let weights = selector.weights(client, None).await?;
    let id = weights.job.id;
    weights.announce(output);
    let (artifact, job) = (weights.files(), &weights.job);
    if artifact.kind != ArtifactKind::Adapter {
        let message = format!("job {id} made a whole model, not an adapter");
        return Err(Failure::new("refused", message)
            .hint(format!("`fleetune adapters pull {id} --out DIR` fetches it")));
    }
    let Some(file) = artifact.files.iter().find(|file| file.name.as_str() == CONFIG) else {
        return Err(Failure::new("input", format!("job {id}: its adapter has no {CONFIG}")));
    };
    let folder = scratch_folder()?;
    let path = folder.path().join(CONFIG);
    client.download(file.blob, file.bytes, &path, |_, _| {}).await?;
    let text = std::fs::read_to_string(&path).map_err(|error| Failure::io(&path, &error))?;
    let config = parse(&format!("job {id}"), &text)?;
    // Fleetune saves an expression with the full names if an adapter has layers in a tower.
    let adapts_vision =
        matches!(&config.target_modules, TargetModules::Word(it) if names_vision(it));
    let base = lint_base_of_files(client, &base_files(job)).await?;
    Ok(AdapterCard {
        title: format!("job {id} {}", sanitize_line(&job.name)),
        lints: lints_of(&config, &base, adapts_vision),
        config,
        bytes: artifact.bytes(),
        lineage: job.lineage.clone(),
        prompting: card_of_job(client, &weights).await?.prompting().clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_layers_of_a_tower_get_the_warning_about_servers() {
        assert!(names_vision(r"model\.visual\.blocks\.(?:0|1)\.attn\.qkv"));
        assert!(names_vision("model.embed_vision.embedding_projection"));
        for other in ["all-linear", "model.audio_tower.layers.0.q_proj", "(?!.*visual).*q_proj"] {
            assert!(!names_vision(other), "{other}");
        }
        let config = AdapterConfig::default();
        let count = |adapts_vision| {
            lints_of(&config, &LintBase::Gguf, adapts_vision)
                .iter()
                .filter(|it| it.message.contains("vision tower"))
                .count()
        };
        assert_eq!([count(false), count(true)], [0, 2]);
    }
}
