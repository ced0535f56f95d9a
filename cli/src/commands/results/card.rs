//! `fleetune adapters card`.

use std::path::Path;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use fleetune_card::{ModelCard, Source};

use crate::Failure;
use crate::commands::one_key::OneKey;
use crate::context::Context;
use crate::model_card::{card_of_job, card_of_version, read_card, rename_base, save_card};
use crate::output::{sanitize, to_json};
use crate::recipe::{result_in, version_in};

/// Print the model card of a result, or give its base a public name.
///
/// With `--output json`, the text is under `card`.
///
/// `train`, `adapters pull`, `merge`, `merge-models` and `adapters combine` write this card as
/// README.md. Its metadata has `library_name`, `pipeline_tag`, `tags` and `model-index`, and
/// `base_model` and `datasets` if they are on the hub. It has the validation scores of the weights
/// and those of each `eval --fleet` that you may read, beside the base's if `eval_on_start`,
/// `predict_with_generate` or `eval --fleet` measured them.
///
/// It also has the prompt format, a command and Python code that load the result, the recipe with
/// the commits of base and datasets, BLAKE3 hashes of data files and local weights as `b3sum`
/// prints them, the digest and rows of each data file, the parent, and the version of the Fleetune
/// that trained.
///
/// A result that came from others lists up to 32 earlier stages with their data and scores, and has
/// their recipes as one pipeline. Stages are found by the hashes of their results, or by the cards
/// in local folders; the card says where one is missing.
///
/// A merged model has the scores of its adapter, and an adapter those of its merge in the fleet,
/// marked as such. A trial of `strategy: pbt` has only its last values. The rules that keep private
/// files from the hub are appended once to an existing .gitignore.
#[derive(Debug, Args)]
pub(crate) struct Card {
    /// A job (7, last, job:7@best), a version (model:NAME@2), or the folder of a result
    #[arg(value_name = "JOB|DIR")]
    what: String,
    /// Write this name of the base into the folder's README.md and adapter_config.json, in place of
    /// a local one
    #[arg(long, value_name = "ORG/NAME", value_parser = NonEmptyStringValueParser::new())]
    base_model: Option<String>,
}

impl Card {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let version = version_in(context, Path::new(""), &self.what).await?;
        let card = match (result_in(Path::new(""), &self.what)?, version) {
            (None, None) => self.of_folder(context)?,
            _ if self.base_model.is_some() => {
                return Err(Failure::usage("--base-model changes a folder, not a job")
                    .hint("`fleetune adapters pull JOB --out DIR` writes the job's folder"));
            }
            (_, Some(version)) => {
                card_of_version(&context.client()?, &version).await?.ok_or_else(|| {
                    let message = format!(
                        "{} has no card, since Fleetune has written none for its weights",
                        version.id
                    );
                    Failure::new("not_found", message)
                        .hint(format!("`fleetune model show {}` names its origin", version.id.name))
                })?
            }
            (Some(job), _) => {
                let client = context.client()?;
                card_of_job(&client, &job.weights(&client, None).await?).await?
            }
        };
        let markdown = card.markdown();
        let text = sanitize(markdown.trim_end());
        context.output.result(&text, &text, || to_json(&OneKey::Card { card: markdown }))
    }

    fn of_folder(&self, context: &Context) -> Result<ModelCard, Failure> {
        let folder = Path::new(&self.what);
        let card = read_card(folder)?.ok_or_else(|| {
            Failure::new(
                "not_found",
                format!("{}: has no model card that Fleetune wrote for these weights", self.what),
            )
            .hint("name a job, or a folder that `train`, `merge` or `adapters pull` has written")
        })?;
        let Some(base) = self.base_model.as_deref().map(Source::model) else { return Ok(card) };
        if card.is_adapter() {
            rename_base(folder, &base)?;
        }
        let card = card.with_base(base);
        save_card(folder, card.clone(), &context.output).map(|()| card)
    }
}
