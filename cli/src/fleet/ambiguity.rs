//! Names with several meanings, which a removal follows only after a question.

use fleetune_proto::Client;
use fleetune_shared::RefPrecedence;
use fleetune_shared::view_query::{Candidates, GroupKind};

use super::meaning::{Extent, Meaning, choice_note};
use super::resolver::{group_or_name, resolve};
use super::selector::Selector;
use super::sweep_name::find_sweep;
use crate::Failure;

/// Name as a user has typed it.
pub(crate) enum TypedName<'a> {
    Job(&'a Selector),
    Sweep(&'a str),
    Pipeline(&'a str),
}

impl TypedName<'_> {
    /// Returns the name if it has several meanings.
    pub(crate) async fn if_ambiguous(&self, client: &Client) -> Result<Option<String>, Failure> {
        let (name, found) = match self {
            Self::Job(selector) => return ambiguous_job(client, selector).await,
            Self::Sweep(name) => (name, find_sweep(client, name).await?),
            Self::Pipeline(name) => (name, group_or_name(client, GroupKind::Pipeline, name).await?),
        };
        Ok(found.earlier.map(|_| (*name).to_owned()))
    }
}

async fn ambiguous_job(client: &Client, selector: &Selector) -> Result<Option<String>, Failure> {
    let reference = &selector.reference;
    let found = Box::pin(resolve(client, reference, RefPrecedence::Job, Candidates::All)).await?;
    let meanings = found.map(|it| it.meanings).unwrap_or_default();
    // The note on `last` only points to a better trial.
    if let [Meaning::Last { .. }] = meanings.as_slice() {
        return Ok(None);
    }
    Ok(choice_note(reference, &meanings, Extent::One).map(|_| reference.to_string()))
}
