//! A new sweep measures all its trials alike, or is refused with a remedy.

use super::*;

/// Returns why a sweep with these other keys is refused, if it is.
fn refusal(parameters: &str, keys: &str) -> Option<String> {
    let mut file = file(&format!("{{parameters: {{{parameters}}}}}\n{keys}"));
    prepare(&mut file).err().map(|error| error.to_string())
}

#[test]
fn the_remedy_of_each_refusal_works() {
    let by_score = "predict_with_generate: true\nmetric_for_best_model: exact_match";
    let by_pairs = "task: dpo\nmetric_for_best_model: rewards/accuracies";
    for (parameters, keys, remedy, mended) in [
        ("assistant_only_loss: [true, false]", "", "`predict_with_generate: true`", by_score),
        ("system_prompt: [a, b]", "", "`predict_with_generate: true`", by_score),
        (
            "max_length: [64, 128]",
            "predict_with_generate: true",
            "eval_exact_match`, which",
            by_score,
        ),
        ("beta: [0.1, 0.2]", "task: dpo", "`sweep.metric: eval_rewards/accuracies`", by_pairs),
        ("max_samples: [64, 128]", "", "set an `eval_dataset`", "eval_dataset: e"),
        ("dataset_name: [a, b]", by_score, "set an `eval_dataset`", "eval_dataset: e"),
    ] {
        let key = parameters.split(':').next().unwrap();
        let error = refusal(parameters, keys).expect(parameters);
        assert!(
            error.contains(&format!("`{key}` changes what")) && error.contains(remedy),
            "{error}"
        );
        assert_eq!(refusal(parameters, mended), None, "{parameters}");
    }
    for parameters in ["split_seed: [1, 2]", "eval_dataset: [a, b]", "eval_max_new_tokens: [4, 8]"]
    {
        let error = refusal(parameters, by_score).expect(parameters);
        assert!(error.contains("give it one value"), "{error}");
    }
}

#[test]
fn a_loss_ranks_several_models_only_with_one_tokenizer() {
    for (second, is_refused) in [(1, false), (2, true)] {
        let mut spec = spec("{parameters: {model_name_or_path: [a, b]}}");
        let common = spec.inputs[0].clone();
        let of_model = |(model, tokenizer): (&str, u8)| {
            let name = "tokenizer.json".to_owned().try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([tokenizer; 32]), bytes: ByteSize(1) };
            let mut inputs = common.clone();
            inputs.values.insert("model_name_or_path".into(), model.into());
            inputs.files.push(Input { role: InputRole::Model, file });
            inputs
        };
        spec.inputs = [("a", 1), ("b", second)].map(of_model).into();
        let error = admit::sweep(&State::default(), spec).err().map(|error| error.to_string());
        let names_key = error.as_ref().map(|it| it.contains("`model_name_or_path` changes what"));
        assert_eq!(names_key, is_refused.then_some(true), "{error:?}");
    }
}

#[test]
fn a_stored_sweep_with_unlike_trials_ends_but_is_not_extended() {
    let mut simulation = Simulation::new(1);
    let parameters = "{learning_rate: [1e-4, 3e-4], assistant_only_loss: [true, false]}";
    let name = simulation.begin(&format!("{{max_trials: 2, parameters: {parameters}}}"));
    assert!(simulation.finish(&name, false).best().is_some());
    let error = simulation.extension(&name, 1).unwrap_err();
    assert!(error.contains("`assistant_only_loss` changes what"), "{error}");
}
