//! Formats of results that older agents would miss.
//!
//! Every result has a `prompt_format.json`. No file is read here, so one that says nothing new is
//! known by its hash.

use std::sync::LazyLock;

use fleetune_shared::model_files::{PROMPTING, TEMPLATE, TOOL_TEMPLATE, VOCABULARY_FILES};
use fleetune_shared::recipe::PromptStyle;
use fleetune_shared::recipe::asking::prompting_of_recipe;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::saved_prompting::SavedPrompting;
use fleetune_shared::{BlobHash, InputRole, InputSlot, JobSpec, Recipe};
use serde_json::json;

/// Files of a recipe without keys for its prompts: that of its result if it learns conversations, with
/// `plain_prompts` and as up to 0.5.0, and the one that `eval --fleet` writes for a result of level 1.
static USUAL: LazyLock<[BlobHash; 3]> = LazyLock::new(|| {
    let recipe = Recipe::read("model_name_or_path: m\ndataset_name: d");
    let mut prompting = prompting_of_recipe(&recipe.expect("other keys are optional"));
    let of_recipe = json!(prompting).to_string();
    prompting.style = Some(PromptStyle::Chat);
    let released = format!("{:#}\n", json!(prompting));
    let saved = SavedPrompting { keys: prompting, ..SavedPrompting::default() }.to_json();
    let texts = [format!("{saved:#}\n"), released, of_recipe];
    texts.map(|text| BlobHash(blake3::hash(text.as_bytes()).into()))
});

fn input(job: &JobSpec, role: InputRole, name: &str) -> Option<BlobHash> {
    let mut inputs = job.inputs.iter();
    inputs.find(|it| it.role == role && it.file.name.as_str() == name).map(|it| it.file.blob)
}

/// Returns whether a job inherits a format that can have keys of level 3, such as
/// `shorten_prompts_to`. The hashes of trained prompts tell that version 0.5.0 or later made it.
/// A server uses none of those keys.
pub(super) fn may_have_level_3(job: &JobSpec) -> bool {
    let is_new = |role: InputRole| {
        input(job, role, TRAINED_PROMPTS_FILE).is_some()
            && input(job, role, PROMPTING).is_some_and(|file| !USUAL.contains(&file))
    };
    job.server().is_none() && (is_new(InputRole::Model) || is_new(InputRole::Adapter))
}

/// Returns whether an agent of level 1 would give a job, or the result of a merge, other prompts.
pub(super) fn is_missed(job: &JobSpec) -> bool {
    let blob = |role, name: &str| input(job, role, name);
    let [of_model, of_adapter] =
        [InputRole::Model, InputRole::Adapter].map(|role| blob(role, PROMPTING));
    if of_model.into_iter().chain(of_adapter).any(|file| !USUAL.contains(&file)) {
        return true;
    }
    let differs = |name: &str, in_model: &str| {
        blob(InputRole::Adapter, name).map(|own| Some(own) != blob(InputRole::Model, in_model))
    };
    let mut of_tokens = VOCABULARY_FILES.into_iter().chain([TOOL_TEMPLATE]);
    let has_own_tokens = of_tokens.any(|name| differs(name, name) == Some(true));
    // Evaluations and merges use an adapter's template at level 1 too. Trainings use the model's.
    let has_own_template = job.recipe().is_some_and(|recipe| recipe.data.chat_template.is_none())
        && differs(InputSlot::TEMPLATE_FILE, TEMPLATE).or(differs(TEMPLATE, TEMPLATE))
            == Some(true);
    let is_new = of_adapter.or(blob(InputRole::Adapter, InputSlot::TEMPLATE_FILE)).is_some();
    is_new && (has_own_tokens || has_own_template)
}
