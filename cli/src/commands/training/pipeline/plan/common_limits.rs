//! The limits that a pipeline's tests of one file share, so that their scores are comparable.

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::validate::tools::ToolKeys;

use super::super::file::StageFile;

/// Stage with its name and its recipe.
type Stage<'a> = (&'a str, &'a StageFile, Option<&'a RecipeKeys>);

/// Limits of the answers of a test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) new_tokens: Option<u64>,
    pub(super) tool_iterations: Option<u64>,
}

impl Limits {
    /// Returns those that a training sets and passes on to its tests.
    fn of(recipe: &RecipeKeys) -> Self {
        let validated = recipe.eval_max_new_tokens;
        let new_tokens = match ToolKeys::of(recipe).names_tools() {
            true => recipe.max_completion_length.or(validated),
            false => validated.filter(|_| recipe.has_scorers()),
        };
        Self { new_tokens, tool_iterations: recipe.max_tool_calling_iterations }
    }
}

/// Returns the limits of each stage: for a test, the largest among the trainings that are tested on its
/// file. It has none if those agree.
pub(super) fn common_limits(stages: &[Stage<'_>]) -> Vec<Limits> {
    let inherited = |test: &StageFile| Some(Limits::of(training(stages, test)?));
    let of_stage = |(_, stage, _): &Stage<'_>| {
        let tests = stages.iter().filter(|it| stage.eval.is_some() && it.1.eval == stage.eval);
        let all = Vec::from_iter(tests.filter_map(|it| inherited(it.1)));
        if all.iter().all(|it| *it == all[0]) {
            return Limits::default();
        }
        let has_tools = training(stages, stage).is_some_and(|it| ToolKeys::of(it).names_tools());
        let iterations = all.iter().filter_map(|it| it.tool_iterations).max();
        Limits {
            new_tokens: all.iter().filter_map(|it| it.new_tokens).max(),
            tool_iterations: iterations.filter(|_| has_tools),
        }
    };
    stages.iter().map(of_stage).collect()
}

/// Returns the recipe of the training that a stage tests, also through merges.
fn training<'a>(stages: &[Stage<'a>], test: &StageFile) -> Option<&'a RecipeKeys> {
    let subject = |stage: &StageFile| stages.iter().find(|it| Some(it.0) == stage.subject());
    // Stages that need each other in a circle are refused later.
    std::iter::successors(subject(test), |it| subject(it.1)).take(stages.len()).find_map(|it| it.2)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_tests_of_one_file_get_the_largest_limits_of_their_trainings() {
        let with_tools =
            |keys: &str| RecipeKeys::read(&format!("tools: [a.py:f]\n{keys}")).unwrap();
        let sft = with_tools("eval_max_new_tokens: 40\nmax_tool_calling_iterations: 4");
        let rl = with_tools("max_completion_length: 96\nmax_tool_calling_iterations: 2");
        let stage = |keys: Value| serde_json::from_value::<StageFile>(keys).unwrap();
        let test = |rows: &str, of: &str| stage(json!({"eval": rows, "of": of}));
        let (trains, merges) = (StageFile::default(), stage(json!({"merge": "rl"})));
        let [before, after, other] = [test("t", "sft"), test("t", "whole"), test("u", "sft")];
        let found = common_limits(&[
            ("sft", &trains, Some(&sft)),
            ("before", &before, None),
            ("rl", &trains, Some(&rl)),
            ("whole", &merges, None),
            ("after", &after, None),
            ("other", &other, None),
        ]);
        let (none, common) =
            (Limits::default(), Limits { new_tokens: Some(96), tool_iterations: Some(4) });
        assert_eq!(found, [none, common, none, none, common, none]);
    }
}
