//! The levels, and what each adds. `docs/contributing/levels.md` says how to extend them.

use fleetune_shared::JobSpec;

/// Everything that a version reads beyond the previous level.
pub(super) struct Level {
    /// First version of Fleetune that reads it.
    pub(super) version: &'static str,
    /// Patterns, such as `recipe.KEY` or `recipe.KEY=WORD`; see [`super::pattern`].
    pub(super) additions: &'static [&'static str],
}

/// All levels, from level 1.
pub(super) const LEVELS: &[Level] = &[
    // Level 1 is all that release db33312 reads.
    Level { version: "0.1.0", additions: &[] },
    Level {
        version: "0.4.0",
        additions: &[
            "recipe.completion_template",
            "recipe.dataset_encoding",
            "recipe.id2label",
            "recipe.prompt_template",
            "recipe.system_prompt",
            "spec.inputs=eval_options.json",
        ],
    },
];

/// Jobs that every coordinator reads, but that agents below a level refuse. No pattern describes them.
pub(super) struct AgentRule {
    pub(super) level: u32,
    /// Name in messages, in the form of a pattern.
    pub(super) name: &'static str,
    pub(super) applies: fn(&JobSpec) -> bool,
}

pub(super) const FOR_AGENTS: &[AgentRule] = &[AgentRule {
    level: 2,
    name: "recipe.target_modules=layers that the model lacks",
    applies: |job| job.recipe().is_some_and(|recipe| recipe.has_absent_targets(&job.model)),
}];
