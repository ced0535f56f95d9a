//! The YAML at the start of a card. The hub refuses an upload for one invalid value there.

use std::collections::BTreeSet;

use crate::card::ModelCard;
use crate::quoting::quoted;

pub(crate) fn metadata(card: &ModelCard, title: &str) -> String {
    let task = match (card.scores_texts(), card.has_images) {
        (true, _) => "text-classification",
        (false, true) => "image-text-to-text",
        (false, false) => "text-generation",
    };
    let (library, relation) = match card.bases.len() {
        _ if card.is_adapter() => ("peft", "adapter"),
        0 | 1 => ("transformers", "finetune"),
        _ => ("transformers", "merge"),
    };
    let mut lines = vec![format!("library_name: {library}"), format!("pipeline_tag: {task}")];
    let bases = card.bases.iter().filter_map(|base| base.repo.as_deref());
    if let Some(bases) = list("base_model", bases.filter(|id| is_valid_id(id))) {
        lines.extend([bases, format!("base_model_relation: {relation}")]);
    }
    let merge = (!card.merge.is_empty()).then_some("merge");
    lines.extend(list("tags", ["fleetune"].into_iter().chain(card.task()).chain(merge)));
    let earlier = card.stages.iter().flat_map(|stage| &stage.card.datasets);
    let datasets = card.datasets.iter().chain(earlier).map(String::as_str);
    lines.extend(list("datasets", datasets.filter(|id| is_valid_id(id))));
    if !card.evaluations.is_empty() {
        lines.push(format!("model-index:\n- name: {}\n  results:", quoted(title)));
    }
    for evaluation in &card.evaluations {
        lines.push(format!("  - task: {{type: {task}}}"));
        // `type` must have the form of an id, and these rows need not be a split of any dataset.
        lines.push(format!("    dataset: {{type: custom, name: {}}}", quoted(&evaluation.rows)));
        lines.push("    metrics:".into());
        for (name, value) in evaluation.sorted(card) {
            // YAML 1.1 takes `1e-7` for text.
            lines.push(format!("    - {{type: {}, value: {value:.6}}}", quoted(name)));
        }
    }
    format!("---\n{}\n---", lines.join("\n"))
}

fn list<'a>(key: &str, items: impl Iterator<Item = &'a str>) -> Option<String> {
    let items = Vec::from_iter(BTreeSet::from_iter(items).into_iter().map(quoted));
    (!items.is_empty()).then(|| format!("{key}: [{}]", items.join(", ")))
}

/// Returns whether `ORG/NAME` also keeps the rules of `validate_repo_id` in `huggingface_hub`.
fn is_valid_id(id: &str) -> bool {
    id.split('/').all(|part| part.trim_matches(['-', '.']) == part)
        && !id.contains("--")
        && !id.contains("..")
        && id.strip_suffix(".git").is_none()
}
