//! Comparisons of runs that are made of recipes and curves.

use std::collections::BTreeMap;

use fleetune_shared::score_rules::{Correction, ScoreRules};
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{
    ArtifactFile, BestEvaluation, BlobHash, ByteSize, Estimate, Input, InputRole, JobId, ModelSpec,
    Recipe, StepMetrics, Stop, TrainSummary, Weights,
};
use serde_json::{Value, json};

use super::comparable::EvaluationJob;
use super::run::WholeRun;
use super::short_table::ShortTable;
use super::study::Study;
use super::table::compare_runs;
use super::*;

fn data(name: &str, contents: u8) -> Input {
    let name = name.to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([contents; 32]), bytes: ByteSize(1) };
    Input { role: InputRole::Data, file }
}

/// Returns a complete run with an evaluation every ten steps.
fn run(id: u64, keys: Value, losses: &[f64]) -> WholeRun {
    let mut all = json!({"model_name_or_path": "m", "dataset_name": "d", "eval_dataset": "e"});
    all.as_object_mut().unwrap().extend(serde_json::from_value::<BTreeMap<_, _>>(keys).unwrap());
    let step = |(loss, step): (&f64, u64)| -> StepMetrics {
        let step = json!({"step": 10 * step, "loss": 1.0, "grad_norm": 1.0, "learning_rate": 1.0,
            "supervised_tokens": 1, "tokens_per_second": 1.0, "epoch": 1.0, "eval_loss": loss});
        serde_json::from_value(step).unwrap()
    };
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
        "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
        "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
    let job = json!({
        "id": id, "name": "job", "kind": "train", "priority": 0, "sweep_keys": {},
        "phase": "succeeded", "attempt": 1, "estimate": Estimate::default(), "submitted_ms": 0,
        "summary": TrainSummary { steps: 10 * losses.len() as u64, ..TrainSummary::default() },
        "recipe_json": "", "inputs": [data("0/0/d", 1), data("eval/0/e", 2)],
        "model": ModelSpec::from_hf_config(config).unwrap(), "gpu_ms": 1_800_000,
    });
    WholeRun {
        job: serde_json::from_value::<JobView>(job).unwrap().with_derived_status(),
        recipe: Recipe::read(&all.to_string()).unwrap(),
        evaluated_steps: losses.iter().zip(1..).map(step).collect(),
        evaluations: Vec::new(),
    }
}

/// Makes the status of a run follow its changed phase or stop.
fn update_status(run: &mut WholeRun) {
    run.job = run.job.clone().with_derived_status();
}

fn compared(runs: &[WholeRun]) -> Comparison {
    compare_runs(runs, &Order::default()).unwrap()
}

fn ids(comparison: &Comparison) -> Vec<u64> {
    comparison.jobs.iter().map(|row| row.job().unwrap().0).collect()
}

/// Returns a run whose only evaluation has this loss, and this value of its ranking metric.
fn scored(id: u64, keys: &Value, value: f64, loss: f64) -> WholeRun {
    let mut run = run(id, keys.clone(), &[loss]);
    let metric = run.recipe.keys().ranking().metric;
    run.evaluated_steps[0].extra.insert(metric, value);
    run
}

#[test]
fn equal_values_go_by_held_out_loss() {
    let keys = json!({"predict_with_generate": true, "metric_for_best_model": "exact_match"});
    let results = [(1, 0.5, 1.89), (2, 0.25, 0.1), (3, 0.5, 1.2), (4, 0.5, 1.2)];
    let mut runs = results.map(|(id, value, loss)| scored(id, &keys, value, loss));
    assert_eq!(ids(&compared(&runs)), [3, 4, 1, 2]);
    runs.iter_mut().for_each(|run| run.job.sweep = Some("geo".into()));
    assert_eq!(ids(&compared(&runs)), [3, 4, 1, 2]);
    runs[2].job.phase = JobPhase::Pruned;
    update_status(&mut runs[2]);
    assert_eq!(ids(&compared(&runs)), [4, 1, 2, 3]);
}

#[test]
fn trials_tie_by_number_where_their_sweep_stores_no_loss() {
    let keys = json!({"task": "dpo", "metric_for_best_model": "rewards/accuracies"});
    let mut runs = [scored(1, &keys, 0.5, 2.0), scored(2, &keys, 0.5, 1.0)];
    assert_eq!(ids(&compared(&runs)), [2, 1]);
    runs.iter_mut().for_each(|run| run.job.sweep = Some("geo".into()));
    assert_eq!(ids(&compared(&runs)), [1, 2]);
}

#[test]
fn a_default_equals_the_default_written_out() {
    let written = json!({"r": 8, "lora_alpha": 8, "seed": 42, "use_dora": false, "name": "other",
        "save_total_limit": 2, "dataset_text_field": "text", "priority": 5, "max_grad_norm": 1});
    assert_eq!(compared(&[run(1, json!({}), &[]), run(2, written, &[])]).keys, [""; 0]);

    let other = json!({"r": 16, "use_dora": true, "max_grad_norm": 0.5, "max_samples": 9});
    let found = compared(&[run(1, json!({}), &[]), run(2, other, &[])]);
    let defaults = json!({"max_grad_norm": 1.0, "max_samples": null, "r": 8, "use_dora": false});
    assert_eq!(json!(found.jobs[0].values), defaults);
}

#[test]
fn a_switch_that_is_written_as_off_is_shown_so() {
    for key in ["int8_matmul", "layer_offloading", "check_result"] {
        let shown = |values: &[Value]| {
            let runs = values.iter().zip(1..).map(|(value, id)| run(id, json!({key: value}), &[]));
            let found = compared(&Vec::from_iter(runs));
            Value::from_iter(found.jobs.iter().map(|job| json!(job.values)[key].clone()))
        };
        assert_eq!(shown(&[false.into(), true.into()]), json!([false, true]), "{key}");
        let beside_unset = shown(&[false.into(), Value::Null, true.into()]);
        assert_eq!(beside_unset, json!([null, null, true]), "{key}");
    }
}

#[test]
fn a_prompt_changes_a_loss_and_other_answers_change_a_score() {
    let (prompt, answers) = (
        json!({"system_prompt": "a"}),
        json!({"prompt_template": "{{ a }}", "completion_template": "{{ b }}"}),
    );
    let by_loss = |keys| compared(&[run(1, json!({}), &[1.0]), run(2, keys, &[1.0])]);
    assert!(by_loss(prompt.clone()).warnings[0].contains("differ in `system_prompt`"));
    assert!(by_loss(json!({"id2label": ["a"]})).warnings[0].contains("differ in `id2label`"));
    let by_score = |mut keys: Value| {
        let plain = json!({"predict_with_generate": true, "metric_for_best_model": "exact_match"});
        keys.as_object_mut().unwrap().extend(plain.as_object().unwrap().clone());
        compared(&[scored(1, &plain, 0.5, 1.0), scored(2, &keys, 0.5, 1.0)]).is_ranked()
    };
    assert_eq!([prompt, answers].map(by_score), [true, false]);
}

#[test]
fn a_default_that_depends_on_the_model_is_shown_as_it_was_used() {
    let with = |keys| compared(&[run(1, json!({}), &[1.0]), run(2, keys, &[1.0])]);
    assert_eq!(with(json!({"max_length": 512, "dtype": "float32"})).keys, [""; 0]);
    let found = with(json!({"max_length": 128}));
    assert_eq!(json!([found.jobs[0].values, found.warnings]), json!([{"max_length": 512}, []]));
}

#[test]
fn keys_that_change_the_meaning_of_the_loss_leave_no_ranking() {
    for key in ["beta", "rpo_alpha"] {
        let runs = [1, 2].map(|id| run(id, json!({"task": "dpo", key: id}), &[1.0 / id as f64]));
        let found = compared(&runs);
        assert_eq!((found.is_ranked(), ids(&found)), (false, vec![1, 2]));
        let cause = format!("the jobs differ in `{key}` (1.0 in job 1; 2.0 in job 2)");
        assert!(found.warnings.concat().contains(&cause), "{:?}", found.warnings);
    }
}

#[test]
fn jobs_without_a_common_validation_are_ranked_by_their_largest_common_test() {
    let evaluation = |name, rows: u8, acc: f64| {
        let mut job = run(9, json!({}), &[]).job;
        let (results, count) = ([("acc".to_owned(), acc)].into(), u64::from(rows));
        job.summary = Some(TrainSummary { results, rows: count, ..TrainSummary::default() });
        job.inputs = vec![data(name, rows)];
        EvaluationJob::from(job)
    };
    let mut other_rows = [run(1, json!({}), &[1.0]), run(2, json!({}), &[2.0])];
    other_rows[1].job.inputs[1] = data("eval/0/e", 3);
    let unvalidated = |id| run(id, json!({"eval_dataset": null}), &[]);
    let one_validated = [run(1, json!({}), &[1.0]), unvalidated(2)];
    for mut runs in [other_rows, one_validated, [1, 2].map(unvalidated)] {
        runs[0].evaluations = vec![evaluation("few", 6, 0.9), evaluation("many", 60, 0.5)];
        assert!(!compared(&runs).is_ranked());
        runs[1].evaluations = vec![evaluation("few", 6, 0.1), evaluation("many", 60, 0.6)];
        let found = compared(&runs);
        assert_eq!((&*found.metric, ids(&found)), ("acc@many", vec![2, 1]));
    }
}

#[test]
fn a_template_is_not_taken_for_another_model() {
    let of_model = |name, contents| Input { role: InputRole::Model, ..data(name, contents) };
    let [mut plain, mut other] = [1, 2].map(|id| run(id, json!({}), &[]));
    let model = ["config.json", "model.safetensors", "chat_template.jinja"];
    plain.job.inputs.extend(model.map(|name| of_model(name, 3)));
    let mut written = other.recipe.keys().clone();
    written.chat_template_path = Some("own.jinja".into());
    let uploaded = [plain.job.inputs.clone(), vec![of_model("recipe_template.jinja", 4)]].concat();
    other.job.inputs = fleetune_shared::inputs::stored_form(written, uploaded).unwrap().1;
    let found = compared(&[plain, other]);
    assert_eq!(json!(found.jobs[1].values), json!({"chat_template_path": "own.jinja"}));
}

#[test]
fn files_differ_by_their_contents() {
    let moved = run(2, json!({"dataset_name": "copy", "eval_dataset": "copy"}), &[1.0]);
    let same = compared(&[run(1, json!({}), &[1.0]), moved]);
    assert_eq!((same.keys.len(), same.warnings.len()), (0, 0));

    let mut edited = run(2, json!({}), &[1.0]);
    edited.job.inputs[1] = data("eval/0/e", 3);
    let found = compared(&[run(1, json!({}), &[1.0]), edited]);
    assert_eq!(found.keys, ["eval_dataset"]);
    assert_ne!(found.jobs[0].values, found.jobs[1].values);
    assert!(found.warnings[0].contains("the rows that `eval_dataset` chose (job 1; job 2)"));
}

#[test]
fn the_value_is_that_of_the_weights_in_the_result() {
    let with_best = |id, keys| {
        let mut run = run(id, keys, &[3.0, 1.0, 2.0]);
        let best = BestEvaluation { step: 20, metric: "eval_loss".into(), value: 1.0 };
        run.job.summary.as_mut().unwrap().best = Some(best);
        run
    };
    let keeps = || json!({"load_best_model_at_end": true});
    let stopped = |id, keys, weights| {
        let mut run = with_best(id, keys);
        run.job.stop = Some(Stop { weights, reason: String::new() });
        update_status(&mut run);
        run.job.summary.as_mut().unwrap().steps = 35;
        run
    };
    let found = compared(&[
        with_best(1, json!({"load_best_model_at_end": false})),
        with_best(2, keeps()),
        stopped(3, json!({}), Weights::Best),
        stopped(4, keeps(), Weights::Latest),
        run(5, json!({}), &[]),
    ]);
    assert_eq!(ids(&found), [2, 3, 1, 4, 5]);
    let value =
        |row: &Row| (row.metrics["eval_loss"].value, row.metrics["eval_loss"].step.unwrap());
    let values: Vec<_> = found.jobs[..4].iter().map(value).collect();
    assert_eq!(values, [(1.0, 20), (1.0, 20), (2.0, 30), (2.0, 30)]);
    let row = &found.jobs[3];
    assert_eq!((&*row.status, row.result_step, row.gpu_hours), ("stopped", Some(35), Some(0.5)));
    assert_eq!(row.metrics["eval_loss"].best_step, Some(20));
}

#[test]
fn of_equal_values_the_best_is_the_one_that_the_trainer_chose() {
    for (step, expected) in [(30, 30), (10, 20)] {
        let mut run = run(1, json!({}), &[3.0, 1.0, 1.0]);
        let best = BestEvaluation { step, metric: "eval_macro_f1".into(), value: 1.0 };
        run.job.summary.as_mut().unwrap().best = Some(best);
        assert_eq!(compared(&[run]).jobs[0].metrics["eval_loss"].best_step, Some(expected));
    }
}

#[test]
fn a_mean_has_one_complete_job_of_each_seed() {
    let seeded = |id, seed: u64, loss| run(id, json!({"seed": seed}), &[loss]);
    let mut pruned = seeded(5, 4, 9.0);
    pruned.job.phase = JobPhase::Pruned;
    update_status(&mut pruned);
    let other = run(6, json!({"r": 4}), &[0.5]);
    let runs =
        [seeded(1, 1, 7.0), seeded(2, 1, 1.0), seeded(3, 2, 2.0), seeded(4, 3, 3.0), pruned, other];
    let found = compared(&runs);
    let [group] = &found.groups[..] else { panic!("{:?}", found.groups) };
    assert_eq!(group.metrics["eval_loss"], Spread { n: 3, mean: 2.0, std: Some(1.0) });
    assert_eq!(json!([group.values, group.left_out]), json!([{"r": 8}, [1, 5]]));

    let drawn = |id: u64| {
        let keys =
            json!({"seed": id, "eval_dataset": null, "test_split_size": 4, "defaults_edition": 1});
        run(id, keys, &[1.0])
    };
    assert!(compared(&[drawn(1), drawn(2)]).warnings[0].contains("`split_seed` chose"));
    let keys =
        |id: u64| json!({"seed": id, "eval_dataset": null, "test_split_size": 4, "split_seed": 1});
    let once = compared(&[1, 2].map(|id| run(id, keys(id), &[1.0])));
    assert_eq!((once.groups.len(), once.warnings.len()), (1, 0), "{:?}", once.warnings);
}

#[test]
fn scores_of_different_data_have_different_columns() {
    let evaluation = |name, contents, acc: f64| {
        let results = [("acc".to_owned(), acc)].into();
        let summary = Some(TrainSummary { results, ..TrainSummary::default() });
        let mut job = run(9, json!({}), &[]).job;
        (job.inputs, job.summary) = (vec![data(name, contents)], summary);
        EvaluationJob::from(job)
    };
    let mut runs = [run(1, json!({}), &[1.0]), run(2, json!({}), &[2.0])];
    runs[0].evaluations = vec![evaluation("quiz", 5, 0.9), evaluation("quiz", 5, 0.25)];
    runs[1].evaluations = vec![evaluation("copy", 5, 0.75)];
    let by_acc = Order { metric: Some("acc".into()), sort: None };
    let found = compare_runs(&runs, &by_acc).unwrap();
    assert_eq!((&*found.metric, ids(&found)), ("acc@quiz", vec![2, 1]));

    runs[1].evaluations = vec![evaluation("quiz", 6, 0.75)];
    let error = compare_runs(&runs, &by_acc).unwrap_err().to_string();
    assert!(error.contains("acc@quiz#050505, acc@quiz#060606"), "{error}");
}

#[test]
fn scorers_split_no_column_and_get_a_warning_if_they_differ() {
    let evaluation = |scorers: u8| {
        let results = [("exact_match".to_owned(), 0.5), ("runs".to_owned(), 0.5)].into();
        let summary = Some(TrainSummary { results, ..TrainSummary::default() });
        let inputs = vec![data("eval_scorers.json", scorers), data("quiz", 5)];
        let mut job = run(9, json!({}), &[]).job;
        (job.inputs, job.summary) = (inputs, summary);
        EvaluationJob::from(job)
    };
    let mut runs = [run(1, json!({}), &[1.0]), run(2, json!({}), &[2.0])];
    runs[0].evaluations = vec![evaluation(7)];
    for (scorers, is_warned) in [(7, false), (8, true)] {
        runs[1].evaluations = vec![evaluation(scorers)];
        let found = compared(&runs);
        assert!(found.jobs.iter().all(|row| row.metrics.contains_key("exact_match@quiz")));
        assert_eq!(found.warnings.concat().contains("so `runs@quiz` may not"), is_warned);
    }
}

#[test]
fn a_metric_without_a_direction_ranks_with_a_warning() {
    let mut runs = [run(1, json!({}), &[1.0])];
    runs[0].evaluated_steps[0].extra.insert("eval_reward_std".into(), 1.0);
    let found =
        compare_runs(&runs, &Order { metric: Some("reward_std".into()), sort: None }).unwrap();
    assert!(found.warnings.concat().contains("the highest comes first"), "{:?}", found.warnings);
}

#[test]
fn rows_are_sorted_by_any_column() {
    let runs = [run(1, json!({"r": 16}), &[1.0]), run(2, json!({"r": 4}), &[2.0])];
    let by = |column: &str| compare_runs(&runs, &Order { metric: None, sort: Some(column.into()) });
    assert_eq!((ids(&by("r").unwrap()), ids(&by("loss").unwrap())), (vec![2, 1], vec![1, 2]));
    assert!(by("seed").unwrap_err().to_string().ends_with("eval_loss, train_loss, r"));
}

#[test]
fn csv_has_a_row_for_each_job() {
    let mut runs = [run(1, json!({"r": 16}), &[-1.5]), run(2, json!({}), &[])];
    runs[0].job.name = "=A1,\"".into();
    runs[0].job.annotation =
        fleetune_shared::Annotation::new(["b".into(), "a".into()], "=1".into());
    let text = String::from_utf8(to_csv(&compared(&runs)).unwrap()).unwrap();
    let mut reader = ::csv::Reader::from_reader(text.as_bytes());
    let rows: Vec<BTreeMap<String, String>> = reader.deserialize().map(Result::unwrap).collect();
    let cells = ["name", "r", "eval_loss", "eval_loss_best_step"].map(|name| &*rows[0][name]);
    assert_eq!(cells, ["'=A1,\"", "16", "-1.5", "10"]);
    assert_eq!([&rows[0]["tags"], &rows[0]["note"], &rows[1]["tags"]], ["a,b", "'=1", ""]);
    assert_eq!((&*rows[1]["job"], &*rows[1]["eval_loss"]), (&*JobId(2).to_string(), ""));
}

#[test]
fn a_cancelled_job_has_the_values_and_scores_of_its_checkpoint() {
    let mut cancelled = run(1, json!({}), &[3.0, 2.0, 1.0]);
    let files = [("adapter_config.json", 3), ("adapter_model.safetensors", 4), ("report.json", 5)];
    let files = files.map(|(name, contents)| data(name, contents).file).into();
    let kind = fleetune_shared::ArtifactKind::Checkpoint;
    cancelled.job.checkpoint = Some(fleetune_shared::Artifact { kind, step: 20, files });
    let evaluation = |weights: u8, acc: f64| {
        let mut job = run(2, json!({}), &[]).job;
        let adapter =
            Input { role: InputRole::Adapter, ..data("adapter_model.safetensors", weights) };
        job.inputs = vec![adapter, data("quiz", 9)];
        job.summary =
            Some(TrainSummary { results: [("acc".into(), acc)].into(), ..TrainSummary::default() });
        EvaluationJob::from(job)
    };
    // The second one has read other weights, such as the best ones.
    cancelled.evaluations = vec![evaluation(4, 0.5), evaluation(6, 0.75)];
    (cancelled.job.phase, cancelled.job.summary) = (JobPhase::Cancelled, None);
    update_status(&mut cancelled);
    cancelled.job.latest = cancelled.evaluated_steps.last().cloned();
    let (_, values) = metrics::measure(&[cancelled]);
    let (loss, acc) = (&values[0]["eval_loss"], &values[0]["acc@quiz"]);
    assert_eq!(
        [(loss.value, loss.step), (acc.value, acc.step)],
        [(2.0, Some(20)), (0.5, Some(20))]
    );
}

/// Compares two runs whose evaluations have these limits, options and scorers.
fn evaluated(settings: [(u32, Value, Value); 2], is_read: bool) -> Comparison {
    let whole = |((limit, options, scorers), id): ((u32, Value, Value), u64)| {
        let files =
            [("eval_scorers.json", scorers), ("eval_options.json", options)].map(|(name, json)| {
                let text = json.to_string();
                (data(name, blake3::hash(text.as_bytes()).as_bytes()[0]), text)
            });
        let mut whole = run(id, json!({}), &[1.0]);
        let mut job = whole.job.clone();
        job.inputs = vec![files[0].0.clone(), files[1].0.clone(), data("quiz", 5)];
        job.max_new_tokens = Some(limit);
        job.summary.as_mut().unwrap().results =
            [("loss".into(), 1.0), ("rougeL".into(), 0.5)].into();
        let mut job = EvaluationJob::from(job);
        for (input, text) in files.iter().filter(|_| is_read) {
            job.evaluation.read(&input.file, text.as_bytes());
        }
        whole.evaluations.push(job);
        whole
    };
    let runs = Vec::from_iter(settings.into_iter().zip(1..).map(whole));
    compare_runs(&runs, &Order::default()).unwrap()
}

#[test]
fn a_warning_names_the_setting_and_the_scores_that_depend_on_it() {
    let (options, scorers) = (|| json!({"limit": 9}), || json!(["rougeL"]));
    let with = |other, is_read| evaluated([(64, options(), scorers()), other], is_read);
    let beside = |other, is_read| with(other, is_read).warnings.concat();
    assert_eq!(
        beside((4, options(), scorers()), true),
        "the evaluations differ in `max_new_tokens` (64 in job 1; 4 in job 2), so `rougeL@quiz` is \
         not comparable"
    );
    // No code here knows this option.
    let later = || (64, json!({"limit": 9, "beams": 3, "recipe": null}), scorers());
    assert_eq!(
        beside(later(), true),
        "the evaluations differ in `beams` (unset in job 1; 3 in job 2), so `loss@quiz`, \
         `rougeL@quiz` are not comparable"
    );
    assert!(beside(later(), false).contains("their options (job 1; job 2)"));

    let more = || (64, options(), json!(["chrf", "rougeL"]));
    assert_eq!(beside(more(), true), "");
    assert!(beside(more(), false).ends_with("so `rougeL@quiz` may not be comparable"));
    let is_unranked = |is_read| with(more(), is_read).unranked.contains("rougeL@quiz");
    assert_eq!([true, false].map(is_unranked), [false, true]);
    let stemmed = (64, options(), json!([{"rougeL": {"use_stemmer": true}}]));
    assert!(beside(stemmed, true).ends_with("(job 1; job 2), so `rougeL@quiz` is not comparable"));
}

#[test]
fn the_record_of_validation_rows_decides_where_all_runs_have_one() {
    let recorded = |id, keys, rows: Option<u8>| {
        let mut run = run(id, keys, &[1.0]);
        let files = Vec::from_iter(rows.map(|it| data("validation_rows.json", it).file));
        let kind = fleetune_shared::ArtifactKind::Adapter;
        run.job.artifact = Some(fleetune_shared::Artifact { kind, step: 10, files });
        run
    };
    let is_warned = |keys, rows| {
        let found = compared(&[recorded(1, json!({}), Some(1)), recorded(2, keys, rows)]);
        !found.is_ranked()
    };
    let limited = || json!({"max_eval_samples": 1000});
    assert_eq!([Some(1), Some(2), None].map(|it| is_warned(json!({}), it)), [false, true, false]);
    assert_eq!([Some(1), Some(2), None].map(|it| is_warned(limited(), it)), [false, true, true]);
}

#[test]
fn equal_places_of_validation_rows_do_not_rank_jobs_of_two_editions() {
    let of_edition = |id, edition: u64| {
        let mut run = run(id, json!({"defaults_edition": edition}), &[1.0]);
        let files = vec![data("validation_rows.json", 1).file];
        let kind = fleetune_shared::ArtifactKind::Adapter;
        run.job.artifact = Some(fleetune_shared::Artifact { kind, step: 10, files });
        run
    };
    assert!(compared(&[of_edition(1, 1), of_edition(2, 1)]).is_ranked());
    let found = compared(&[of_edition(1, 1), of_edition(2, 2)]);
    assert!(!found.is_ranked());
    assert!(found.warnings.iter().any(|it| it.contains("`defaults_edition`")), "{found:?}");
}

/// Returns a result with the record of these corrections; `None` for one of an earlier version.
fn scored_by(corrections: Option<&[Correction]>) -> Option<fleetune_shared::Artifact> {
    let file = |corrections: &[Correction]| {
        let record = ScoreRules::record(&corrections.iter().copied().collect());
        let blob = BlobHash(blake3::hash(record.as_bytes()).into());
        ArtifactFile { blob, ..data(ScoreRules::FILE, 0).file }
    };
    let (kind, files) =
        (fleetune_shared::ArtifactKind::Adapter, Vec::from_iter(corrections.map(file)));
    Some(fleetune_shared::Artifact { kind, step: 10, files })
}

#[test]
fn trainings_differ_in_the_tokenizer_of_bleu_and_in_the_tasks_that_they_leave_out() {
    let keys = json!({"eval_tasks": "t", "scorers": ["bleu"], "metric_for_best_model": "bleu"});
    let warnings = |corrections: &[Correction], record: Option<&str>| {
        let mut runs = [1, 2].map(|id| scored(id, &keys, 0.5, 1.0));
        let mut result = scored_by(Some(corrections)).unwrap();
        result.files.extend(record.map(|name| data(name, 7).file));
        (runs[0].job.artifact, runs[1].job.artifact) = (scored_by(Some(&[])), Some(result));
        compared(&runs).warnings.join("\n")
    };
    assert_eq!(warnings(&[], None), "");
    let found = warnings(&[Correction::SuitedTokenizer], None);
    assert!(found.contains("`tokenize`") && found.contains("`eval_bleu` is not"), "{found}");
    let found = warnings(&[], Some("trained_rows.json"));
    assert!(found.contains("their rows") && found.contains("`eval_bleu` is not"), "{found}");
}

#[test]
fn only_an_earlier_and_a_corrected_score_get_a_warning() {
    let keys = json!({"predict_with_generate": true, "metric_for_best_model": "exact_match"});
    let warnings = |rules: [Option<&[Correction]>; 2]| {
        let runs = [0, 1].map(|at| {
            let mut evaluation = run(at as u64 + 3, json!({}), &[]).job;
            evaluation.inputs = vec![data("quiz", 5)];
            evaluation.summary.as_mut().unwrap().results =
                [("loss".into(), 1.0), ("exact_match".into(), 0.5)].into();
            evaluation.artifact = scored_by(rules[at]);
            let mut run = scored(at as u64 + 1, &keys, 0.5, 1.0);
            (run.job.artifact, run.evaluations) = (scored_by(rules[at]), vec![evaluation.into()]);
            run
        });
        compared(&runs).warnings.join("\n")
    };
    let (long, classes) = (&[Correction::LongAnswers][..], &[Correction::RenderedChoices][..]);
    let (found, sets) = (
        warnings([None, Some(long)]),
        "(scored before 0.8.0 in job 1; corrected by 0.8.0 in job 2)",
    );
    assert!(found.contains(&format!("rules {sets}, so `eval_exact_match` is not")), "{found}");
    assert!(found.contains(&format!("rules {sets}, so `exact_match@quiz` is not")), "{found}");
    for alike in [[None, None], [None, Some(classes)], [Some(&[][..]), Some(long)]] {
        assert_eq!(warnings(alike), "", "{alike:?}");
    }
}

#[test]
fn other_options_get_no_warning_once_a_column_has_all_jobs() {
    let evaluation = |options: u8| {
        let mut job = run(9, json!({}), &[]).job;
        job.inputs = vec![data("eval_options.json", options), data("quiz", 5)];
        job.summary.as_mut().unwrap().results.insert("acc".into(), 0.5);
        EvaluationJob::from(job)
    };
    let mut runs = [run(1, json!({}), &[1.0]), run(2, json!({}), &[2.0])];
    runs[0].evaluations = vec![evaluation(7)];
    runs[1].evaluations = vec![evaluation(8)];
    assert!(compared(&runs).warnings.concat().contains("their options (job 1; job 2)"));
    runs[0].evaluations.insert(0, evaluation(8));
    assert_eq!(compared(&runs).warnings, [""; 0]);
}

#[test]
fn a_repeated_evaluation_gets_a_warning_if_it_hides_another_value() {
    let evaluation = |id: u64, rows: u8, acc: f64| {
        let mut job = run(id, json!({}), &[]).job;
        job.inputs = vec![data("quiz", rows)];
        job.summary.as_mut().unwrap().results.insert("acc".into(), acc);
        EvaluationJob::from(job)
    };
    let mut runs = [run(1, json!({}), &[1.0])];
    runs[0].evaluations = vec![evaluation(2, 5, 0.5), evaluation(3, 5, 0.5), evaluation(4, 6, 0.9)];
    assert_eq!(compared(&runs).warnings, [""; 0]);
    runs[0].evaluations.push(evaluation(5, 5, 0.25));
    let warning = "repeated evaluations of job 1 differ; the newest scores (job 5) replace those \
                   of jobs 2, 3, see `fleetune job show 3`";
    assert_eq!(compared(&runs).warnings, [warning]);
}

#[test]
fn the_marks_of_the_shown_test_scores_are_in_warnings_and_exports() {
    let evaluation = |mark: Option<&str>| {
        let mut job = run(9, json!({}), &[]).job;
        (job.inputs, job.score_mark) = (vec![data("quiz", 5)], mark.map(Into::into));
        job.summary.as_mut().unwrap().results.insert("acc".into(), 0.5);
        EvaluationJob::from(job)
    };
    let mut runs = [1, 2, 3].map(|id| run(id, json!({}), &[1.0]));
    for run in &mut runs {
        run.evaluations.push(evaluation(Some("measured on trained rows")));
    }
    runs[2].evaluations.push(evaluation(None));
    let comparison = compared(&runs);
    assert_eq!(comparison.warnings, ["jobs 1, 2 on `quiz`: measured on trained rows"]);
    let marked = |runs: &[WholeRun]| {
        let table = ShortTable::of(&Study::of(&compared(runs), &[], &[]));
        table.markdown().contains("| fine-tuned (measured on trained rows) |")
    };
    assert!(marked(&runs[..2]) && !marked(&runs[2..]));
    let csv = String::from_utf8(to_csv(&comparison).unwrap()).unwrap();
    assert!(
        csv.contains(",acc@quiz_mark,") && csv.matches(",measured on trained rows,").count() == 2
    );

    let spoiled = |id: u64| {
        let mut run = run(id, json!({}), &[1.0]);
        run.evaluations.push(evaluation(Some(&format!("the token limit spoils {id} rows"))));
        run
    };
    let warnings = compared(&Vec::from_iter((10..60).map(spoiled))).warnings;
    assert!(warnings.len() < 20, "{warnings:?}");
    assert!(warnings.last().unwrap().starts_with("further test scores have such marks: jobs"));
}
