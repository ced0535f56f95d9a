//! The levels, and what each adds. `docs/contributing/levels.md` says how to extend them.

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
