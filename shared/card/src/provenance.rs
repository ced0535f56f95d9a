//! What made a result, as a value and as a section of its card.

use fleetune_shared::earlier_stage::job_number_in;
use fleetune_shared::provenance::{BaseRevision, DataFileDigest, Provenance, RunProvenance};
use fleetune_shared::{InputRole, JobRef};
use serde_json::{Value, json};

use crate::card::{HashedFile, ModelCard, Stage};
use crate::quoting::code;
use crate::reference::Link;
use crate::source::Source;

const DIGESTS_NOTE: &str =
    "`b3sum --raw FILE | b3sum --derive-key 'fleetune data'` prints the digest of a file.";

impl ModelCard {
    /// Returns what made the result. It has no hash that grants access to a file.
    #[must_use]
    pub fn provenance(&self) -> Provenance {
        let of_stage = |stage: &Stage| run(&stage.card, &self.stages);
        Provenance {
            own: run(self, &self.stages),
            earlier_stages: self.stages.iter().map(of_stage).collect(),
        }
    }
}

/// Describes the run of one card. Its links lead to `stages`.
pub(crate) fn run(card: &ModelCard, stages: &[Stage]) -> RunProvenance {
    let base = |source: &Source| {
        let (name, revision) = source.name_and_revision();
        BaseRevision { name: name.into(), revision: revision.map(Into::into) }
    };
    let file = |file: &HashedFile| DataFileDigest {
        role: file.role.clone(),
        name: file.name.clone(),
        digest: file.digest().to_string(),
        rows: file.rows,
    };
    RunProvenance {
        name: card.name.clone(),
        job: card.job.map(|id| id.0),
        bases: card.bases.iter().map(base).collect(),
        parents: card.links.iter().filter_map(|link| parent(card, link, stages)).collect(),
        fleetune_version: card.trained_by.clone(),
        data: card.inputs.iter().filter(|it| it.is_data()).map(file).collect(),
    }
}

/// Names the result whose weights a link of `card` stands for, if it stands for any. A version
/// outlives its job, and a name such as `job:last` may mean another job by now.
fn parent(card: &ModelCard, link: &Link, stages: &[Stage]) -> Option<String> {
    let made = stages.iter().find(|stage| stage.content == link.content).map(|stage| &stage.card);
    let has_weights = matches!(link.role, InputRole::Adapter | InputRole::Model);
    if !has_weights || (made.is_none() && !link.is_result) {
        return None;
    }
    let recipe = json!(card.recipe);
    let written = recipe.pointer(&link.pointer).and_then(Value::as_str);
    if let Some(id) = made.and_then(|it| it.job)
        && !written.is_some_and(|name| name.starts_with("model:"))
    {
        return Some(format!("job:{id}"));
    }
    let is_fixed = |name: &&str| JobRef::prefixed(name).is_none() || job_number_in(name).is_some();
    let name = written.filter(is_fixed).or_else(|| made.map(|it| it.name.as_str()));
    Some(name.filter(|it| !it.is_empty()).unwrap_or("an earlier result").to_owned())
}

/// Returns the section on the run of a result; none if nothing is known.
pub(crate) fn section(result: &ModelCard) -> Vec<String> {
    let run = run(result, &result.stages);
    let mut parts = paragraphs(&run);
    if !run.data.is_empty() {
        parts.push(DIGESTS_NOTE.into());
    }
    if !parts.is_empty() {
        parts.insert(0, "## Provenance".into());
    }
    parts
}

/// Returns a list of the facts of a run, and a table of its data.
pub(crate) fn paragraphs(run: &RunProvenance) -> Vec<String> {
    let bases = run.bases.iter().map(|base| {
        let revision = base.revision.as_deref().map(|it| format!(" at revision {}", code(it)));
        format!("- Base: {}{}", code(&base.name), revision.unwrap_or_default())
    });
    let parents = run.parents.iter().map(|name| format!("- Parent: {}", code(name)));
    let program =
        run.fleetune_version.iter().map(|it| format!("- Trained by Fleetune {}", code(it)));
    let mut parts = vec![Vec::from_iter(bases.chain(parents).chain(program)).join("\n")];
    if !run.data.is_empty() {
        let row = |DataFileDigest { role, name, digest, rows }: &DataFileDigest| {
            let rows = rows.map_or_else(|| "not counted".to_owned(), |it| it.to_string());
            format!("| {} | {} | {rows} | `{digest}` |", code(role), code(name))
        };
        let rows = Vec::from_iter(run.data.iter().map(row)).join("\n");
        parts.push(format!("| role | data file | rows | digest |\n|---|---|--:|---|\n{rows}"));
    }
    parts.retain(|part| !part.is_empty());
    parts
}
