//! The levels, and what each adds. `docs/contributing/compatibility.md` says how to extend them.

use std::sync::LazyLock;

use fleetune_shared::JobSpec;
use fleetune_shared::input_names::{EvalFile, extension_of_rows};
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::labels::SetFilter;
use fleetune_shared::model_spec::packed::blocks::is_packed_checkpoint;
use fleetune_shared::recipe::keys::Key;

/// Everything that a version reads beyond the previous level.
pub(super) struct Level {
    /// First version of Fleetune that reads it.
    pub(super) version: &'static str,
    /// Patterns, such as `recipe.KEY=WORD`; see [`super::pattern`]. The level of a recipe key itself
    /// stands in its row.
    pub(super) additions: &'static [&'static str],
}

impl Level {
    /// Returns its additions, and the patterns of its recipe keys and [`EVAL_FILES`].
    pub(super) fn patterns(&'static self) -> impl Iterator<Item = &'static str> {
        static DERIVED: LazyLock<Vec<(u32, String)>> = LazyLock::new(|| {
            let added = Key::all().filter(|key| key.level() > 1);
            let keys = added.map(|key| (key.level(), format!("recipe.{}", key.name())));
            let files = EVAL_FILES.map(|(level, name)| (level, format!("spec.inputs={name}")));
            keys.chain(files).collect()
        });
        let own =
            DERIVED.iter().filter(move |it| LEVELS[it.0 as usize - 1].version == self.version);
        own.map(|(_, pattern)| pattern.as_str()).chain(self.additions.iter().copied())
    }
}

/// All levels, from level 1.
pub(super) const LEVELS: &[Level] = &[
    // Level 1 is all that release db33312 reads.
    Level { version: "0.1.0", additions: &[] },
    Level {
        version: "0.4.0",
        additions: &[
            "change.activation_offloading",
            "command.command=annotate",
            "command.command=loop",
            "entry.annotations",
            "entry.clocks",
            "entry.backup_ms",
            "entry.keeps_pause",
            "jobs.*.annotation",
            "jobs.*.saves",
            "jobs.annotation",
            "jobs.saves",
            "offer.allowed_rewards.python",
            "offer.host_id",
            // As a word, it is also the program of many a `command`.
            "recipe.rewards.python",
            "recipe.metric_for_best_model=eval_macro_f1",
            "recipe.metric_for_best_model=macro_f1",
            "recipe.rewards=config",
            "recipe.task=generate",
            "recipe.task=loop",
            "pipelines.*.annotation",
            "snapshot.timeline",
            "snapshot.uptime",
            "sweep.metric=eval_macro_f1",
            "sweep.metric=macro_f1",
            "sweep.stratified",
            "sweeps.*.annotation",
        ],
    },
    Level {
        version: "0.5.0",
        additions: &[
            "entry.operation",
            "snapshot.temporary_agents",
            "snapshot.kept_tags",
            "snapshot.agent_records",
            "entry.consequences.images",
            "snapshot.corrections.images",
            "snapshot.speeds.images",
            "model.features.wrapper=idefics3",
            "model.features.wrapper=qwen2_5_vl",
            "model.features.wrapper=qwen3_vl",
            "model.features.wrapper=qwen3_vl_moe",
            "model.features.wrapper=smolvlm",
            "model.model_type=qwen2_5_vl_text",
            "model.model_type=qwen3_vl_moe_text",
            "model.model_type=qwen3_vl_text",
            "recipe.dataset_columns=image",
            "recipe.dataset_columns=images",
            "recipe.keep=pairs",
            "recipe.rewards=bleu",
            "recipe.rewards=chrf",
            "recipe.rewards=json_fields",
            "recipe.rewards=label_f1",
            "recipe.rewards=normalized_match",
            "recipe.rewards=rouge1",
            "recipe.rewards=rouge2",
            "recipe.rewards=rougeL",
            "recipe.rewards=rougeLsum",
            "recipe.rewards=token_f1",
            "recipe.rewards=tokenize",
            "recipe.rewards=use_stemmer",
            "recipe.rewards=word_order",
            "snapshot.bookings",
            // As words, they may also be the names of older rewards.
            "recipe.rewards.judge",
            "recipe.rewards.rubric",
            "recipe.rewards.scale",
            // As a word, it may also be a column or a name.
            "recipe.rewards.files",
            "snapshot.repairs",
        ],
    },
    Level {
        version: "0.6.0",
        additions: &[
            "entry.operation.announce",
            "model.model_type=gpt2",
            "model.model_type=gpt_neox",
            "model.model_type=olmo2",
            "model.model_type=phi",
            "snapshot.autoscalers",
            "sweep_control.cut_short",
            "entry.consequences.timing",
            "snapshot.timings",
            "operation.lent_hours",
            "snapshot.lent_hours",
            "jobs.replaces",
            "operation.move",
            "snapshot.moves",
            "temporary.begin_on",
            "temporary.admit",
            "recipe.rewards.label",
            "recipe.rewards.similarity",
            "recipe.rewards.with_prompt",
            "recipe.scorers.label",
            "recipe.scorers.similarity",
            "recipe.scorers.with_prompt",
            "snapshot.access.sponsors",
            "snapshot.temporary_agents.machines",
        ],
    },
    Level {
        version: "0.7.0",
        additions: &[
            "operation.stop_group",
            "snapshot.stopped_groups",
            "jobs.reopens_cancelled",
            "sweep_control.continue",
            "sweep_control.add_values",
            "repairs.*.cancelled_in",
            "repairs.*.continued_by",
            "recipe.rewards.text_pair",
            "recipe.scorers.text_pair",
            "operation.workers",
            "snapshot.workers",
            "model.features.wrapper=qwen4",
            "model.model_type=gpt_neox_sequential",
            "model.model_type=qwen4_text",
        ],
    },
    Level {
        version: "0.8.0",
        additions: &[
            "operation.host_link",
            "snapshot.host_links",
            "timed.slowdown",
            "latest.slowdown",
            "key.int8",
            "operation.pipeline_control",
            "snapshot.trial_tests",
            "repairs.*.resumed",
            "operation.registry",
            "snapshot.registry",
            "snapshot.register_stages",
            "recipe.metric_for_best_model=eval_tools/call_frequency",
            "recipe.metric_for_best_model=eval_tools/failure_frequency",
            "recipe.metric_for_best_model=eval_tools/turns",
            "recipe.metric_for_best_model=eval_tools/unanswered_ratio",
            // Checkpoints of AWQ, GPTQ and compressed-tensors, also as reward models.
            "dense_linears=embed_tokens",
        ],
    },
];

/// Inputs that give an evaluation a level, because older agents would take them for its rows.
const EVAL_FILES: [(u32, &str); 4] = [
    (2, EvalFile::Options.name()),
    (3, EvalFile::Scorers.name()),
    (5, EvalFile::LayerOffloading.name()),
    (6, EvalFile::OPTIONS_OF_LEVEL_6),
];

/// Jobs that every coordinator reads, but that agents below a level refuse or run wrongly. No
/// pattern describes them.
pub(super) struct AgentRule {
    pub(super) level: u32,
    /// Name in messages, in the form of a pattern.
    pub(super) name: &'static str,
    pub(super) applies: fn(&JobSpec) -> bool,
}

pub(super) const FOR_AGENTS: &[AgentRule] = &[
    AgentRule {
        level: 2,
        name: "recipe.target_modules=layers that the model lacks",
        applies: |job| job.recipe().is_some_and(|recipe| recipe.has_absent_targets(&job.model)),
    },
    AgentRule {
        level: 2,
        name: "recipe.inputs=a model or adapter with a prompt format",
        applies: super::format::is_missed,
    },
    // Older agents would end an answer that was cut off.
    AgentRule {
        level: 2,
        name: "recipe.inputs=generated rows",
        applies: |job| {
            let sets = job.recipe().map(|it| it.keys().data_sets()).unwrap_or_default();
            sets.iter().any(|(_, name)| name.starts_with("job:"))
        },
    },
    AgentRule {
        level: 3,
        name: "recipe.inputs=a model or adapter with a prompt format of 0.5.0",
        applies: super::format::may_have_level_3,
    },
    AgentRule {
        level: 3,
        name: "recipe.inputs=modules or files of a Python function",
        applies: |job| job.inputs.iter().any(|it| InputKind::of(it).python_place().is_some()),
    },
    AgentRule {
        level: 4,
        name: "recipe.rewards=a GPT-2, GPT-NeoX, OLMo 2 or Phi-2 model",
        applies: |job| has_reward_model(job, &["gpt2", "gpt_neox", "olmo2", "phi"]),
    },
    AgentRule {
        level: 5,
        name: "recipe.rewards=a sequential GPT-NeoX or dense Qwen4 model",
        applies: |job| has_reward_model(job, &["gpt_neox_sequential", "qwen4_text"]),
    },
    // The scorers of an evaluation are in a file, where no pattern finds them.
    AgentRule {
        level: 4,
        name: "recipe.inputs=a text encoder",
        applies: |job| JobInputs(&job.inputs).has(InputKind::EncoderFile),
    },
    // Older agents would take a pack for rows.
    AgentRule {
        level: 3,
        name: "recipe.inputs=rows with images",
        applies: |job| JobInputs(&job.inputs).has(InputKind::ImagePack),
    },
    AgentRule {
        level: 3,
        name: "recipe.completion_template=the filter labels",
        applies: |job| {
            job.recipe().is_some_and(|recipe| {
                let templates = [&recipe.data.prompt_template, &recipe.data.completion_template];
                templates.into_iter().flatten().any(|source| SetFilter::of(source).is_some())
            })
        },
    },
    AgentRule {
        level: 6,
        name: "recipe.task=online RL in divided passes",
        applies: |job| fleetune_estimate::run_plan::with_undivided_estimate(job).is_some(),
    },
    AgentRule {
        level: 6,
        name: "recipe.layer_offloading=in an evaluation",
        applies: fleetune_estimate::streaming::has_streamed_estimate,
    },
    // A pattern finds it too, but has no name that a user knows.
    AgentRule {
        level: 6,
        name: "recipe.model_name_or_path=a checkpoint of AWQ, GPTQ or compressed-tensors",
        applies: |job| is_packed_checkpoint(&job.model),
    },
    // Older agents would take it for JSON.
    AgentRule {
        level: 6,
        name: "recipe.inputs=text in Markdown",
        applies: |job| {
            let mut rows = JobInputs(&job.inputs).of_kind(InputKind::Rows);
            rows.any(|input| extension_of_rows(input.file.name.as_str()) == "md")
        },
    },
];

/// Returns whether a job has a whole reward model of one of these types.
fn has_reward_model(job: &JobSpec, types: &[&str]) -> bool {
    let online = job.recipe().and_then(|recipe| recipe.objective.online());
    let mut models = online.into_iter().flat_map(|it| it.whole_reward_models.values());
    models.any(|it| types.contains(&it.model_type.as_str()))
}
