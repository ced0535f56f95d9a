//! Identity of the files that a recipe key names: their contents, not their paths.

use fleetune_shared::{Input, InputRole, RewardModelName};

/// Returns the recipe key that an input belongs to.
fn key_of(input: &Input) -> &'static str {
    match input.role {
        InputRole::Model => "model_name_or_path",
        InputRole::Adapter => "init_adapter",
        InputRole::Reward => "rewards",
        InputRole::Data => match folder(input) {
            "eval" => "eval_dataset",
            "tasks" => "eval_tasks",
            _ => "dataset_name",
        },
    }
}

/// Returns the first folder in the name of an input; empty if it has none.
fn folder(input: &Input) -> &str {
    input.file.name.as_str().split_once('/').map_or("", |(folder, _)| folder)
}

/// Returns a hash of the contents of the files that a key names; `None` if it names none.
pub(super) fn contents(inputs: &[Input], key: &str) -> Option<String> {
    digest(inputs.iter().filter(|input| key_of(input) == key))
}

/// Returns a hash of the contents of a reward model.
pub(super) fn reward_model(inputs: &[Input], name: &str) -> Option<String> {
    let own = RewardModelName(name).folder();
    digest(inputs.iter().filter(|input| input.role == InputRole::Reward && folder(input) == own))
}

/// Hashes the contents of files. Only data files have an order, and a division into sets.
fn digest<'a>(inputs: impl Iterator<Item = &'a Input>) -> Option<String> {
    let (data, others): (Vec<&Input>, Vec<&Input>) =
        inputs.partition(|input| input.role == InputRole::Data);
    let mut others: Vec<_> = others.into_iter().map(|input| input.file.blob).collect();
    others.sort_unstable();
    let mut hasher = blake3::Hasher::new();
    for input in &data {
        // A job with a single file has no number for its set.
        let set: u64 = folder(input).parse().unwrap_or(0);
        hasher.update(&set.to_le_bytes()).update(&input.file.blob.0);
    }
    for blob in &others {
        hasher.update(&blob.0);
    }
    (!data.is_empty() || !others.is_empty()).then(|| hasher.finalize().to_hex().to_string())
}

/// Returns a name with the start of a hash, which tells it from the same name with other contents.
pub(super) fn tagged(name: &str, digest: &str) -> String {
    format!("{name}#{digest:.6}")
}
