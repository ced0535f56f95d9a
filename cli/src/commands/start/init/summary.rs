//! The lines of `init` about the method, its memory and the GPUs that take the recipe.

use fleetune_scheduler::state::idle_fleet::GpuAnswer;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ByteSize, ModelSpec, Recipe};

use super::target::Target;
use crate::output::{estimated_for, sanitize_line};

pub(super) fn method_name(recipe: &Recipe) -> &'static str {
    match recipe.quantization {
        _ if !recipe.method.makes_adapter() => "Fine-tuning without an adapter",
        Quantization::FourBit(_) => "QLoRA",
        _ if recipe.keys().peft_type.is_some() => "The adapter",
        _ => "LoRA",
    }
}

/// Describes a recipe that needs `need` with all on the GPU. Some of its `answers` has a plan. If they
/// hold only once an agent has a label, version or permission, `excluded` says which.
pub(super) fn describe(
    model: &ModelSpec,
    recipe: &Recipe,
    need: ByteSize,
    answers: &[GpuAnswer],
    target: &Target,
    excluded: Option<String>,
) -> String {
    let fitting = Vec::from_iter(answers.iter().filter(|it| it.plan.is_ok()));
    let smallest = fitting.first().map(|it| target.title(&it.gpu)).unwrap_or_default();
    let place = match (target.is_fleet, fitting.len(), answers.len()) {
        (false, ..) => smallest,
        (true, _, 1) => format!("the fleet's GPU, {smallest}"),
        (true, some, all) => format!("{some} of the fleet's {all} GPUs, from {smallest} up"),
    };
    let basis = if answers.iter().all(|it| need > it.gpu.usable()) {
        "which no GPU has".into()
    } else {
        estimated_for(Some(target.device())).to_string()
    };
    let verb = if excluded.is_some() { "would fit" } else { "fits" };
    let mut lines = vec![
        format!("{} needs {need}, {basis}.", method_name(recipe)),
        format!("It {verb} {place}."),
    ];
    let remark =
        |it| exclusion(it, answers, target).or_else(|| host_use(model, recipe, it, target));
    for line in answers.iter().filter_map(remark) {
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines.extend(excluded.map(|why| format!("No connected agent can run it yet. {why}")));
    lines.join("\n")
}

/// Returns a sentence about a GPU that is left out for another reason than its size. If `all` have several
/// GPUs with its title, it says for how many of them that holds.
pub(super) fn exclusion(answer: &GpuAnswer, all: &[GpuAnswer], target: &Target) -> Option<String> {
    let (reason, title) = (sanitize_line(answer.reason.as_ref()?), target.title(&answer.gpu));
    let alike = Vec::from_iter(all.iter().filter(|it| target.title(&it.gpu) == title));
    let excluded = alike.iter().filter(|it| it.reason == answer.reason).count();
    Some(match alike.len() {
        1 => format!("The agent of {title} {reason}."),
        gpus => format!("On {excluded} of the {gpus} GPUs of type {title}, the agent {reason}."),
    })
}

/// Returns a sentence about a GPU on which the job offloads or streams.
fn host_use(
    model: &ModelSpec,
    recipe: &Recipe,
    answer: &GpuAnswer,
    target: &Target,
) -> Option<String> {
    let plan = answer.plan.ok()?;
    let how = match plan.level {
        Some(level) if answer.uses_host_memory() => level.describe(model.num_hidden_layers),
        _ if answer.uses_host_memory() || recipe.offloads(target.device()) => {
            "offloads activations".into()
        }
        _ => return None,
    };
    Some(format!(
        "On {} it {how}; the machine needs {}.",
        target.title(&answer.gpu),
        plan.host_bytes
    ))
}
