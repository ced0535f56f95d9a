//! `fleetune adapters publish`.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use fleetune_card::{ModelCard, Source};
use fleetune_proto::Client;
use fleetune_shared::Artifact;
use fleetune_shared::registry::VersionDetails;
use schemars::JsonSchema;
use serde::Serialize;

use crate::Failure;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::context::Context;
use crate::fleet::{JobWeights, Selector, pull};
use crate::model_card::{PublicFolder, card_of_job, card_of_version, file_names, unedited_card};
use crate::output::{Output, sanitize_line, to_json};
use crate::recipe::{result_in, version_in};

/// Copy the files of a result that may be published, for `hf upload`.
///
/// It uploads nothing. The folder gets the weights as safetensors or GGUF, their configuration,
/// tokenizer, chat template and prompt format, a `Modelfile` or `NAME.Modelfile`, README.md, LICENSE
/// and NOTICE. All other files are left out and listed.
///
/// In configurations and Modelfiles, a local path is replaced by its last part or by null. Your own
/// texts stay as they are, such as the system prompt, the names of labels and an edited README.md.
/// A warning says if one has a path or an embedded image, or if it has a whole prompt or answer of
/// at least 30 characters from the completions in a local folder. Weights are not inspected.
#[derive(Debug, Args)]
pub(crate) struct Publish {
    /// A job (7, last, job:7@best), a version (model:NAME@2), or the folder of a result or of GGUF files
    #[arg(value_name = "JOB|DIR")]
    what: String,
    /// New or empty folder for the files; it may have `.git` and `.gitattributes`
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Name of the base on the hub, for the model card and adapter_config.json, if it was local
    #[arg(long, value_name = "ORG/NAME", value_parser = NonEmptyStringValueParser::new())]
    base_model: Option<String>,
    /// Remove the files of an earlier result from --out
    ///
    /// A folder with any file that may not be published is still refused.
    #[arg(long)]
    overwrite: bool,
}

impl Publish {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        let version = version_in(context, Path::new(""), &self.what).await?;
        let (mut folder, card) = match (result_in(Path::new(""), &self.what)?, version) {
            (Some(job), _) => Box::pin(self.of_job(context, job)).await?,
            (_, Some(version)) => Box::pin(self.of_version(context, &version)).await?,
            (None, None) => self.of_folder()?,
        };
        let base = self.base_model.as_deref().map(Source::model);
        folder.describe(card, base, output)?;
        let (files, left_out) = (folder.names(), folder.left_out.clone());
        folder.install()?;
        let mut lines = vec![format!("{}: {}", self.out.display(), files.join(", "))];
        if !left_out.is_empty() {
            lines.push(format!("left out: {}", left_out.join(", ")));
        }
        let text = Vec::from_iter(lines.iter().map(|line| sanitize_line(line))).join("\n");
        let path = self.out.to_string_lossy();
        output.wrote(&self.out, &text, || to_json(&Published { path: &path, files, left_out }))
    }

    fn of_folder(&self) -> Result<(PublicFolder, Option<ModelCard>), Failure> {
        let source = Path::new(&self.what);
        if source.is_file() {
            return Err(Failure::usage(&format!("{}: is a file", self.what))
                .hint("name the folder that it is in"));
        }
        // Its --overwrite empties the folder, so not even that may name the source.
        OverwriteArgs::default().file("--out", &self.out, [source])?;
        let names = file_names(source)?;
        let mut folder = PublicFolder::begin(&self.what, names, &self.out, self.overwrite)?;
        folder.copy_from(source)?;
        Ok((folder, unedited_card(source)?))
    }

    async fn of_job(
        &self,
        context: &Context,
        job: Selector,
    ) -> Result<(PublicFolder, Option<ModelCard>), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let mut weights = job.weights(&client, None).await?;
        weights.announce(output);
        let fetch = async |weights: JobWeights| {
            let folder = self.fetched(&client, weights.files(), output).await?;
            Ok((folder, Some(card_of_job(&client, &weights).await?)))
        };
        weights.download(&client, output, fetch).await
    }

    async fn of_version(
        &self,
        context: &Context,
        version: &VersionDetails,
    ) -> Result<(PublicFolder, Option<ModelCard>), Failure> {
        let client = context.client()?;
        let folder =
            self.fetched(&client, version.version.weights.artifact(), &context.output).await?;
        Ok((folder, card_of_version(&client, version).await?))
    }

    /// Downloads the files of `result` that may be published.
    async fn fetched(
        &self,
        client: &Client,
        mut result: Artifact,
        output: &Output,
    ) -> Result<PublicFolder, Failure> {
        let names = result.files.iter().map(|file| file.name.to_string()).collect();
        let folder = PublicFolder::begin(&self.what, names, &self.out, self.overwrite)?;
        let public = folder.names();
        result.files.retain(|file| public.iter().any(|name| name == file.name.as_str()));
        pull(client, &result, folder.staging(), output).await?;
        Ok(folder)
    }
}

/// `adapters publish` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Published<'a> {
    /// `path`, `files`: The folder, and the names of its files.
    path: &'a str,
    files: Vec<String>,
    /// The names of the result's other files and folders.
    left_out: Vec<String>,
}
