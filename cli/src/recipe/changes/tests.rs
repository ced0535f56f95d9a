use fleetune_shared::Recipe;
use proptest::prelude::*;
use serde_json::json;

use super::*;

const MINIMAL: &str = "model_name_or_path: m\ndataset_name: d\n";

fn apply(keys: &str, changes: Result<Changes, Failure>) -> Result<Changed, String> {
    let file = RecipeKeys::read(&format!("{MINIMAL}{keys}")).unwrap();
    changes.and_then(|changes| changes.apply(&file)).map_err(|failure| match failure {
        Failure::Error(report) => report.message,
        other => panic!("{other:?}"),
    })
}

fn changed(keys: &str, pairs: &[&str]) -> Result<Changed, String> {
    apply(keys, Changes::parse(pairs.iter().copied()))
}

#[test]
fn a_value_gets_the_type_of_its_key() {
    let sweep = "sweep: {parameters: {r: [4, 8]}}";
    for (keys, pair, place, expected) in [
        ("", "learning_rate=1e-4", "/learning_rate", json!(1e-4)),
        ("", "lr=1e-4", "/learning_rate", json!(1e-4)),
        ("r: 4", "lora_rank=16", "/r", json!(16)),
        ("", "max_steps=1e3", "/max_steps", json!(1000)),
        ("", "name=007", "/name", json!("007")),
        ("", "name=1e-4", "/name", json!("1e-4")),
        ("", "name=no", "/name", json!("no")),
        ("", "name=run #2: a=b", "/name", json!("run #2: a=b")),
        ("", "name=#2", "/name", json!("#2")),
        ("", "name='null'", "/name", json!("null")),
        ("", "card=3080", "/gpu", json!("3080")),
        ("", "dataset_name=*.jsonl", "/dataset_name", json!("*.jsonl")),
        ("", "target_modules=[q_proj,v_proj]", "/target_modules", json!(["q_proj", "v_proj"])),
        ("", "init_lora_weights=false", "/init_lora_weights", json!(false)),
        ("", "dataset_columns={prompt: q}", "/dataset_columns", json!({"prompt": "q"})),
        ("", "prompt_template={{ a }}", "/prompt_template", json!("{{ a }}")),
        ("", "prompt_template=Q: {{ a }} #1", "/prompt_template", json!("Q: {{ a }} #1")),
        ("", "id2label.0=no", "/id2label", json!({"0": "no"})),
        ("", "dataset_columns.prompt=1", "/dataset_columns", json!({"prompt": "1"})),
        ("", "chat_template_kwargs.think=false", "/chat_template_kwargs/think", json!(false)),
        ("", "rank_pattern.layers.0.q_proj=4", "/rank_pattern", json!({"layers.0.q_proj": 4})),
        ("labels: [a, b]", "labels.1=c", "/labels", json!(["a", "c"])),
        (sweep, "sweep.max_trials=8", "/sweep/max_trials", json!(8)),
        (sweep, "sweep.parameters.r=null", "/sweep/parameters", json!({})),
    ] {
        let found = json!(changed(keys, &[pair]).unwrap().file);
        assert_eq!(found.pointer(place), Some(&expected), "{pair}");
    }
    assert_eq!(changed("r: 4", &["r=16", "r=null"]).unwrap().file.r, None);
    let built = changed("", &["sweep.max_trials=1", "sweep.trials=2", "sweep.parameters.r=[4,8]"]);
    assert_eq!(built.unwrap().file.sweep.unwrap().max_trials, Some(2));
}

#[test]
fn a_key_of_another_tool_means_what_it_means_in_a_file() {
    for (pair, is_accepted) in [
        ("lr=0.1", true),
        ("epochs=2", true),
        ("report_to=wandb", true),
        ("output_dir=out", true),
        ("bf16=true", true),
        ("save_strategy=no", true),
        ("template=llama3", true),
        ("stage=sft", true),
        ("stage=dpo", false),
        ("batch_size=4", false),
        ("use_vllm=true", true),
        ("layer_offloading='true'", true),
        ("layer_offloading=0", true),
        ("layer_offloading=auto", true),
    ] {
        let text = format!("{MINIMAL}r: 4\n{}", pair.replace('=', ": "));
        let in_file =
            fleetune_import::imported::import(&text, "".as_ref(), fleetune_import::Expected::Any);
        let in_file = in_file.ok().flatten().map(|it| (it.notes(), it.recipe));
        assert_eq!(in_file.is_some(), is_accepted, "{pair}");
        assert_eq!(changed("r: 4", &[pair]).ok().map(|it| (it.notes, it.file)), in_file, "{pair}");
    }
    assert_eq!(changed("name: a", &["run_name=12"]).unwrap().file.name.unwrap(), "12");
    let swept = changed("sweep: {parameters: {lr: [1]}}", &["sweep.parameters.lr=[2]"]).unwrap();
    assert_eq!(json!(swept.file.sweep), json!({"parameters": {"learning_rate": [2]}}));
}

#[test]
fn rpo_alpha_in_a_recipe_of_another_task_is_left_out_with_a_warning() {
    for task in ["orpo", "cpo", "simpo", "kto", "reward", "sft"] {
        let found = changed(&format!("task: {task}\nrpo_alpha: 1"), &[]).unwrap();
        assert!(found.notes[0].contains("`rpo_alpha` is left out"), "{task}");
        Recipe::try_from(found.file).expect(task);
    }
    // The key stays where it has an effect, or where it shows a mistake.
    for (keys, pairs, is_valid) in [
        ("task: dpo\nrpo_alpha: 1", &[][..], true),
        ("task: orpo\nrpo_alpha: 1", &["task=dpo"], true),
        ("rpo_alpha: 1", &[], false),
        ("task: orpo", &["rpo_alpha=1"], false),
    ] {
        let found = changed(keys, pairs).unwrap();
        assert_eq!((found.file.rpo_alpha, found.notes.len()), (Some(1.0), 0), "{keys}");
        assert_eq!(Recipe::try_from(found.file).is_ok(), is_valid, "{keys}");
    }
}

#[test]
fn a_step_that_is_smaller_than_a_group_gets_more_passes() {
    for (pairs, steps) in [
        (&["per_device_train_batch_size=1", "num_generations=4"][..], Some(4)),
        (&["per_device_train_batch_size=6"], Some(4)),
        (&["num_generations=16"], Some(2)),
        (&["per_device_train_batch_size=1", "generation_batch_size=8"], None),
        (&["top_k=-1"], None),
    ] {
        let changed = changed("task: grpo\nrewards: [json]", pairs).unwrap();
        let file = changed.announced(&Output::new(crate::output::Mode::Quiet));
        assert_eq!(file.gradient_accumulation_steps, steps, "{pairs:?}");
        fleetune_shared::Recipe::try_from(file).unwrap();
    }
}

#[test]
fn an_error_names_the_flag() {
    for (pair, expected) in [
        ("max_stepz=3", "--set max_stepz=3: unknown key `max_stepz`, did you mean `max_steps`?"),
        ("block_size=4", "did you mean `max_length`?"),
        ("r=many", "--set r=many: `r` is \"many\": expected a whole number"),
        ("r", "--set r: expected KEY=VALUE"),
        ("r=", "--set r=: the value is missing"),
        ("r.a=1", "--set r.a=1: 4 has no part `a`"),
        ("labels.1=b", "`1` is no position in a list of 1"),
        ("sweep..seed=1", "names with a dot between them"),
        ("lr_scheduler_kwargs.powr=2", "unknown key `powr`"),
        ("r=1\nseed: 2", "expected a whole number"),
    ] {
        let found = changed("r: 4\nlabels: [a]", &[pair]).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn keys_that_would_defeat_a_change_give_way() {
    for (keys, pair, left_out) in [
        ("max_steps: 9", "num_train_epochs=2", &["max_steps"][..]),
        ("num_train_epochs: 2", "max_steps=9", &[]),
        ("warmup_steps: 9", "warmup_ratio=0.1", &["warmup_steps"]),
        ("eval_dataset: e", "test_split_size=5", &["eval_dataset"]),
        ("test_split_size: 5\nsplit_seed: 1", "test_split_size=null", &[]),
        ("test_split_size: 5\neval_strategy: epoch", "eval_steps=2", &["eval_strategy"]),
        ("test_split_size: 5\neval_on_start: true", "test_split_size=null", &["eval_on_start"]),
        ("load_in_8bit: true", "load_in_4bit=false", &[]),
        ("r: 4\nload_in_4bit: true", "use_peft=false", &["r", "load_in_4bit"]),
        ("task: dpo\nbeta: 0.2", "task=sft", &["beta"]),
    ] {
        let found = changed(keys, &[pair]).unwrap();
        assert_eq!(found.left_out, left_out, "{pair}");
        assert!(Recipe::try_from(found.file).is_ok(), "{pair}");
    }
    for (keys, pairs) in [
        ("", &["use_peft=false", "r=4"][..]),
        ("beta: 0.2", &["r=4"]),
        ("init_adapter: a", &["use_peft=false"]),
    ] {
        assert!(Recipe::try_from(changed(keys, pairs).unwrap().file).is_err(), "{pairs:?}");
    }
}

#[test]
fn paths_are_relative_to_the_current_folder() {
    let pairs = [
        "dataset_name=[a.jsonl, org/set, ~/b.jsonl, 'src#test']",
        "model_name_or_path=job:7",
        "name=a.jsonl",
        "sweep.parameters.init_adapter=[./a]",
    ];
    let found =
        json!(apply("", Changes::parse(pairs).unwrap().with_absolute_paths()).unwrap().file);
    let here = |name| std::env::current_dir().unwrap().join(name);
    assert_eq!(
        found["dataset_name"],
        json!([here("a.jsonl"), "org/set", "~/b.jsonl", here("src#test")])
    );
    assert_eq!([&found["model_name_or_path"], &found["name"]], ["job:7", "a.jsonl"]);
    assert_eq!(found["sweep"]["parameters"]["init_adapter"], json!([here("a")]));
}

#[test]
fn lists_show_values_as_written_and_no_receiver_of_notifications() {
    let changes = Changes::parse(["lr=1e-4", "notify=https://example.org/secret", "name=a"]);
    assert_eq!(json!(changes.unwrap().listed()), json!({"learning_rate": "1e-4"}));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(200)
    })]

    #[test]
    fn a_key_that_takes_text_keeps_it(text in "[!#-&(-}][ -~]{0,12}[!-~]") {
        prop_assume!(!text.eq_ignore_ascii_case("null"));
        let found = changed("", &[&format!("name={text}")]).unwrap();
        prop_assert_eq!(found.file.name, Some(text));
    }

    #[test]
    fn a_change_leaves_other_keys_alone(pair in "(r|labels|sweep)[.a01]{0,4}=[\\[\\]{}:,a1 \n&*#'-]{0,8}") {
        if let Ok(found) = changed("seed: 3\nlabels: [a]", &[&pair]) {
            prop_assert_eq!(found.file.seed, Some(3));
        }
    }
}

#[test]
fn a_rate_below_the_end_of_its_schedule_gets_a_warning() {
    let keys = "lr_scheduler_type: polynomial\nlr_scheduler_kwargs: {lr_end: 0.001}";
    let warning = |pair| rising_rate(&changed(keys, &[pair]).unwrap().file);
    assert!(warning("lr=0.0001").unwrap().contains("rises from 0.0001 to 0.001"));
    assert_eq!(warning("lr=0.002"), None);
}
