//! `fleetune model remove`.

use clap::Args;
use fleetune_proto::client::registry::Models;
use fleetune_shared::registry::{ModelRef, RemoveModelRequest, VersionId};

use crate::Failure;
use crate::commands::question::{Question, agrees, being_served};
use crate::context::Context;
use crate::output::{RemovedVersions, quantity, to_json};
use crate::terminal;

/// Most versions that a message names.
const NAMED_MAX: usize = 8;

/// Remove versions of registered models, and the files that nothing else needs.
///
/// A version stays while an alias stands for it, or while a job, sweep or pipeline that has not ended
/// uses it. A version that is being served stays unless you give --yes or answer a question. If one
/// version stays, nothing is removed. A number is never used again. A name without versions keeps
/// its owner. At a terminal, the command asks first.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// A version such as qtype@2, or a name for all its versions
    #[arg(value_name = "NAME[@VERSION]", required = true)]
    versions: Vec<ModelRef>,
    /// Show what would be removed and how much space it would free; remove nothing
    #[arg(long)]
    dry_run: bool,
    /// Also remove versions that are being served, and ask no question
    #[arg(long, short)]
    yes: bool,
}

impl Remove {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let request = RemoveModelRequest { versions: self.versions, dry_run: true };
        let mut removal = Models(&client).remove(&request).await?;
        let question = format!("Remove {} for all users?", named(&removal.versions));
        if !self.yes && !removal.served.is_empty() {
            let served = named(&removal.served);
            let question = format!("The fleet is serving {served}. {question}");
            if self.dry_run {
                output.note(&format!("the fleet is serving {served}, so the removal needs --yes"));
            } else if !agrees(&question, output).await {
                return Err(being_served(&served));
            }
        } else if !self.yes && !self.dry_run && terminal::is_typed(output) {
            let question = Question { text: question, action: "removal", done: "removed" };
            question.require_yes(output).await?;
        }
        if !self.dry_run {
            // A version that is registered meanwhile stays.
            let versions = removal.versions.into_iter().map(ModelRef::from).collect();
            removal =
                Models(&client).remove(&RemoveModelRequest { versions, dry_run: false }).await?;
        }
        let (verb, frees) =
            if self.dry_run { ("would remove", "would free") } else { ("removed", "frees") };
        let text =
            format!("{verb} {}, which {frees} {}", named(&removal.versions), removal.bytes_freed);
        let versions = Vec::from_iter(removal.versions.iter().map(ToString::to_string));
        output.result(&text, &versions.join("\n"), || {
            let bytes_freed = removal.bytes_freed.0;
            to_json(&RemovedVersions { versions: &versions, bytes_freed, dry_run: self.dry_run })
        })
    }
}

fn named(versions: &[VersionId]) -> String {
    let first = Vec::from_iter(versions.iter().take(NAMED_MAX).map(ToString::to_string));
    match versions.len().saturating_sub(NAMED_MAX) {
        0 => first.join(", "),
        more => format!("{} and {}", first.join(", "), quantity(more as u64, "more version")),
    }
}
