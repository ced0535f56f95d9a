//! `fleetune model register`.

use std::path::PathBuf;

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_shared::ArtifactKind;
use fleetune_shared::registry::{Alias, ModelName, RegisterReply, RegisterRequest, VersionSource};

use super::named_user;
use super::upload::Upload;
use crate::Failure;
use crate::commands::options::annotation::parse_note;
use crate::commands::options::model::MODEL_HELP;
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::fleet::version_unless_job;
use crate::output::{Output, disclosure, sanitize_line, version_json};
use crate::recipe::result_named;

/// Make a result, a folder or a model of the hub the next version of a name.
///
/// The version keeps its weights, base, prompt format, card and scores until `model remove`, whatever
/// happens to its job. The first user of a name owns it, and only that user and admins add versions.
///
/// Every user of the fleet can load the version and its base, and read its prompt format, its card
/// with the recipe, its scores, and any paths in its configuration files. Scores of your later `eval --fleet` of these weights are added.
/// Rows, sample answers, logs, secrets and the code of tools stay private. Only the owner of a job, or an admin, can
/// register its weights.
#[derive(Debug, Args)]
pub(crate) struct Register {
    #[arg(value_name = "MODEL", help = MODEL_HELP)]
    source: String,
    /// Name of the registered model: letters and digits, with `-`, `_` or `.` between them
    name: ModelName,
    /// Move this alias to the new version; may be given several times
    #[arg(long = "alias", value_name = "ALIAS")]
    aliases: Vec<Alias>,
    /// Text that `model show` has with the version
    #[arg(long, value_name = "TEXT", value_parser = parse_note)]
    note: Option<String>,
    /// Base of an adapter in a folder or on the hub [default: the one that it was trained on]
    #[arg(long, value_name = "MODEL")]
    base: Option<PathBuf>,
    /// Let every user read and run the code of the training's tools
    ///
    /// That is each Python file with a tool, its path, its modules and its data files. By default the
    /// version keeps them only for the owner of the job and for admins.
    #[arg(long)]
    disclose_tools: bool,
    /// Check the request and show the version; register and upload nothing
    #[arg(long)]
    dry_run: bool,
}

impl Register {
    pub(super) fn run(self, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        match block_on_to_the_end(Box::pin(self.stored_name(context)))? {
            Some(_) if self.base.is_some() => {
                Err(Failure::usage("a result of the fleet records its own base; leave out --base"))
            }
            Some(name) => block_on(async {
                let source = VersionSource::Stored(name);
                self.report(&self.send(&context.client()?, source, self.dry_run).await?, output)
            }),
            None => {
                let upload = Upload::find(context, &self.source, self.base.as_deref())?;
                block_on(async {
                    self.report(&Box::pin(self.upload(context, &upload)).await?, output)
                })
            }
        }
    }

    /// Returns the name by number of the source, if the fleet stores it.
    async fn stored_name(&self, context: &Context) -> Result<Option<String>, Failure> {
        let client = context.client()?;
        if let Some(result) = result_named(context, &self.source).await? {
            let weights = result.weights(&client, None).await?;
            weights.announce(&context.output);
            let warnings = weights.job.check.iter().flat_map(|check| &check.warnings);
            for warning in warnings.filter(|_| weights.of_checkpoint().is_none()) {
                context.output.warn(&sanitize_line(&format!("job {}: {warning}", weights.job.id)));
            }
            return Ok(Some(weights.reference()));
        }
        if std::path::Path::new(&self.source).exists() {
            return Ok(None);
        }
        Ok(version_unless_job(&client, &self.source).await?.map(|it| it.id.to_string()))
    }

    async fn upload(&self, context: &Context, upload: &Upload) -> Result<RegisterReply, Failure> {
        let client = context.client()?.for_upload(&uuid::Uuid::new_v4().to_string());
        // A refusal comes before the upload.
        let planned = self.send(&client, upload.planned(), true).await?;
        if self.dry_run {
            return Ok(planned);
        }
        self.send(&client, Box::pin(upload.stored(&client, &context.output)).await?, false).await
    }

    async fn send(
        &self,
        client: &Client,
        source: VersionSource,
        dry_run: bool,
    ) -> Result<RegisterReply, Failure> {
        let (name, aliases) = (self.name.clone(), self.aliases.clone());
        let (note, user) = (self.note.clone().unwrap_or_default(), named_user(client));
        let disclose_tools = self.disclose_tools;
        let request =
            RegisterRequest { name, source, aliases, note, disclose_tools, user, dry_run };
        Ok(Box::pin(Models(client).register(&request)).await?)
    }

    fn report(&self, reply: &RegisterReply, output: &Output) -> Result<(), Failure> {
        let RegisterReply { name, version, equal_to } = reply;
        let reference = format!("model:{name}@{}", version.number);
        let aliases =
            String::from_iter(version.aliases.iter().map(|it| format!(", model:{name}@{it}")));
        let (verb, can) =
            if self.dry_run { ("would register", "could") } else { ("registered", "can") };
        let text =
            sanitize_line(&format!("{verb} {} as {reference}{aliases}", version.origin.name));
        output.result(&text, &reference, || version_json(name, version))?;
        if let Some(earlier) = equal_to {
            output.note(&format!("version {earlier} has the same files, which are stored once"));
        }
        let weights =
            if version.kind == ArtifactKind::Adapter { "adapter and its base" } else { "model" };
        output.note(&disclosure(&format!("{can} load this {weights}")));
        if self.disclose_tools {
            output.note(&format!("every user {can} also read and run the code of its tools"));
        }
        Ok(())
    }
}
