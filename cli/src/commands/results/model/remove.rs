//! `fleetune model remove`.

use clap::Args;
use fleetune_proto::internal::Models;
use fleetune_shared::internal::registry::{ModelRef, RemoveModelReply, RemoveModelRequest};
use serde_json::json;

use crate::Failure;
use crate::context::Context;
use crate::output::quantity;
use crate::terminal;

/// Most versions that a message names.
const NAMED_MAX: usize = 8;

/// Remove versions of registered models, and the files that nothing else needs.
///
/// A version stays while an alias stands for it, or while a job, sweep or pipeline that has not ended
/// uses it; nothing is removed then. Its number is never used again. A name without versions is free
/// for any user. At a terminal, the command asks first.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// A version such as qtype@2, or a name for all its versions
    #[arg(value_name = "NAME[@VERSION]", required = true)]
    versions: Vec<ModelRef>,
    /// Show what would be removed and how much space it would free; remove nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

impl Remove {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let request = RemoveModelRequest { versions: self.versions, dry_run: true };
        let mut removal = Models(&client).remove(&request).await?;
        if !self.dry_run {
            if !self.yes && terminal::is_typed(output) {
                let question = format!("Remove {} for all users?", named(&removal));
                if terminal::confirm(&question, output).await != Some(true) {
                    return Err(Failure::new(
                        "refused",
                        "the removal was not confirmed; nothing was removed",
                    )
                    .hint("--yes removes without a question"));
                }
            }
            // A version that is registered meanwhile stays.
            let versions = removal.versions.into_iter().map(ModelRef::from).collect();
            removal =
                Models(&client).remove(&RemoveModelRequest { versions, dry_run: false }).await?;
        }
        let (verb, frees) =
            if self.dry_run { ("would remove", "would free") } else { ("removed", "frees") };
        let text = format!("{verb} {}, which {frees} {}", named(&removal), removal.bytes_freed);
        let versions = Vec::from_iter(removal.versions.iter().map(ToString::to_string));
        output.result(&text, &versions.join("\n"), || {
            json!({"versions": versions, "bytes_freed": removal.bytes_freed, "dry_run": self.dry_run})
        })
    }
}

fn named(removal: &RemoveModelReply) -> String {
    let first = Vec::from_iter(removal.versions.iter().take(NAMED_MAX).map(ToString::to_string));
    match removal.versions.len().saturating_sub(NAMED_MAX) {
        0 => first.join(", "),
        more => format!("{} and {}", first.join(", "), quantity(more as u64, "more version")),
    }
}
