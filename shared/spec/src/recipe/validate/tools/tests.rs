use std::time::Duration;

use super::*;
use crate::recipe::settings::scorer::HasScorers;
use crate::recipe::settings::tools::HasTools;
use crate::recipe::settings::user_code::{HasUserCode, named_files};
use crate::recipe::{InputSlot, Ranking, Recipe, SweepGoal, eval_metric_name};

fn keys(more: &str) -> RecipeKeys {
    RecipeKeys::read(&format!("model_name_or_path: m\ndataset_name: d\n{more}")).unwrap()
}

fn recipe(more: &str) -> Recipe {
    Recipe::try_from(keys(more)).unwrap()
}

const ALL: &str = "task: grpo\nrewards: [{python: 'db.py:is_right', files: [gold.json]}]\n\
    tools: ['./db.py:query', {python: 'db.py:tables', files: [shop.db], timeout: 50ms}]\n\
    environment_factory: env.py:Game\nmax_tool_calling_iterations: 3";

#[test]
fn an_entry_is_a_function_or_a_mapping() {
    let recipe = recipe(ALL);
    let tools = recipe.tools().unwrap();
    let found = tools.entries().map(|(key, it)| (key, it.function.name.as_str(), it.timeout));
    let expected = [
        ("tools", "query", Duration::from_secs(30)),
        ("tools", "tables", Duration::from_millis(50)),
        ("environment_factory", "Game", Duration::from_secs(30)),
    ];
    assert_eq!(Vec::from_iter(found), expected);
    assert_eq!(tools.iterations_max, Some(3));
    assert_eq!(serde_json::from_value::<ToolSettings>(json!(tools)).unwrap(), *tools);
}

#[test]
fn a_file_has_one_slot_for_its_rewards_and_tools() {
    let recipe = recipe(ALL);
    let files = ["db.py", "env.py"].map(|it| InputSlot::RewardFile(it.into()));
    assert_eq!(recipe.input_slots()[2..], files);
    let named = named_files(recipe.python_functions(), "db.py");
    assert_eq!(Vec::from_iter(named), ["gold.json", "shop.db"]);
    assert_eq!(recipe.code_targets().len(), 4);
}

#[test]
fn an_empty_list_means_no_tools() {
    let plain = recipe("task: dpo\ntools: []\nmax_tool_calling_iterations: 2");
    assert!(plain.tools().is_none() && !plain.has_user_code());
    assert_eq!(plain.effective(), recipe("task: dpo").effective());
    for task in ["task: ppo\nrewards: [json]", "task: online_dpo\nrewards: [json]"] {
        assert_eq!(recipe(&format!("{task}\ntools: []")).effective(), recipe(task).effective());
    }
}

#[test]
fn a_run_uses_earlier_tools_or_passes_them_on_or_drops_them() {
    for (more, expected) in [
        ("task: sft", [true, false]),
        ("task: dpo\nscorers: [json]", [true, false]),
        ("task: dpo\neval_tasks: t", [true, false]),
        ("task: dpo", [false, true]),
        ("task: ppo", [false, false]),
        ("task: online_dpo", [false, false]),
        ("task: dpo\ntools: []", [false, false]),
        ("task: reward", [false, false]),
    ] {
        let keys = keys(more);
        assert_eq!([keys.uses_tools_if_any(), keys.passes_tools_on()], expected, "{more}");
    }
}

#[test]
fn an_environment_takes_the_place_of_rewards() {
    let game = "environment_factory: env.py:Game\ntest_split_size: 2";
    for (more, metric) in [
        ("task: grpo", "eval_reward"),
        ("task: rloo\nrewards: []", "eval_reward"),
        ("task: grpo\nmetric_for_best_model: rewards/Game/mean", "eval_rewards/Game/mean"),
        ("task: sft", "eval_loss"),
    ] {
        let recipe = recipe(&format!("{game}\n{more}"));
        assert!(recipe.reward_scorers().is_empty());
        assert_eq!(eval_metric_name(&recipe.evaluation.best.metric), metric, "{more}");
    }
    recipe("task: generate\nenvironment_factory: env.py:Game\nnum_generations: 2\nkeep: best");
}

#[test]
fn fewer_failed_calls_are_better() {
    for task in ["task: grpo\nrewards: [json]", "predict_with_generate: true"] {
        let sweep = "sweep: {metric: tools/failure_frequency, parameters: {r: [1]}}";
        let file = keys(&format!("{task}\ntest_split_size: 2\ntools: ['a.py:f']\n{sweep}"));
        let metric = "eval_tools/failure_frequency".to_owned();
        assert_eq!(file.ranking(), Ranking { metric, goal: SweepGoal::Minimize });
        assert!(!Recipe::try_from(file.for_trials()).unwrap().evaluation.best.greater_is_better);
    }
}

#[test]
fn results_of_tools_raise_the_default_limit_of_validation() {
    let limit = |more: &str| {
        let recipe = recipe(&format!("test_split_size: 2\neval_tasks: t\n{more}"));
        recipe.evaluation.tasks.unwrap().max_new_tokens
    };
    let online = "task: grpo\nenvironment_factory: a.py:E\nmax_completion_length: 99";
    assert_eq!(["", "tools: ['a.py:f']", online].map(limit), [64, 256, 99]);
}

#[test]
fn a_resumed_run_keeps_the_names_of_its_tools() {
    let first = keys("tools: ['a.py:f']\nenvironment_factory: a.py:E");
    for (now, refused) in [
        ("tools: [{python: 'b.py:f', timeout: 1}]\nenvironment_factory: b.py:E", None),
        ("tools: ['a.py:g']\nenvironment_factory: a.py:E", Some("tools")),
        ("tools: ['a.py:f']", Some("environment_factory")),
    ] {
        let found = keys(now).check_resumes(&first, None).err().map(|it| it.key);
        assert_eq!(found, refused, "{now}");
    }
}

#[test]
fn refusals_name_the_place_and_the_remedy() {
    for (more, part) in [
        ("tools: [query]", "`tools[0].python` is the text \"query\", expected a file and its"),
        ("tools: [7]", "`tools[0]` is 7"),
        ("tools: [{type: function, function: {name: f}}]", "`tools[0]` is a schema"),
        ("tools: ['a.py:f', 'b.py:f']", "`tools[1]` is named `f`, like `tools[0]`"),
        ("tools: [{python: 'a.py:f', file: [a]}]", "did you mean `files`?"),
        ("tools: [{python: 'a.py:f', timeout: 2h}]", "`tools[0].timeout`"),
        ("environment_factory: Game", "a file and its class"),
        ("max_tool_calling_iterations: 2", "without `tools` or `environment_factory`"),
        ("tools: ['a.py:f']\nmax_tool_calling_iterations: 0", "is 0, expected 1 to 1000"),
        ("task: grpo\ntools: ['a.py:f']", "`rewards` is missing"),
        ("task: grpo\nenvironment_factory: a.py:E\nreward_weights: [1]", "a list of 0"),
        ("task: ppo\nrewards: [json]\ntools: ['a.py:f']", "where `task` is ppo"),
        (
            "task: generate\nenvironment_factory: a.py:E\nkeep: pairs\nnum_generations: 2",
            "all or best",
        ),
        ("task: dpo\ntools: ['a.py:f']", "without `eval_tasks` or `scorers`"),
        ("task: generate\ntools: ['a.py:f']\nresponse_format: {type: json_object}", "with tools"),
        (
            "tools: ['a.py:f']\ntest_split_size: 2\nmetric_for_best_model: tools/turns",
            "`metric_for_best_model` is",
        ),
    ] {
        let error = Recipe::try_from(keys(more)).unwrap_err().to_string();
        assert!(error.contains(part), "{more}: {error}");
    }
    let error = RecipeKeys::read("teacher_model_name_or_path: t").unwrap_err().to_string();
    assert!(error.contains("on-policy distillation"), "{error}");
}
