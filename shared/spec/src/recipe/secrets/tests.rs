//! Recipes with a secret in every place that can hold one.

use super::*;

const REWARDS: &str = "[
    {http: 'https://SECRET.example'}, {http: {url: 'http://a/SECRET', name: judge}},
    {http: null, url: 'http://a/SECRET', weight: 2}, {command: [SECRET, 'SECRET.py:polite']},
    {command: {args: [a, 'a.py:b --key SECRET']}}, {command: null, args: [SECRET]},
    {json: {schema: {properties: {command: {type: string}}}}}]";

/// Returns a recipe with more `keys`, before and after its secrets are removed.
fn cleaned(keys: &str) -> (RecipeKeys, RecipeKeys) {
    let base = "model_name_or_path: m\ndataset_name: d\ntask: grpo\nnotify: 'http://a/SECRET'";
    let file = RecipeKeys::read(&format!("{base}\n{keys}")).unwrap();
    let (public, mut values) = (file.clone().without_secrets(), json!(file));
    remove_secrets(values.as_object_mut().unwrap());
    assert_eq!(values, json!(public));
    assert!(!values.to_string().contains("SECRET"), "{values}");
    (file, public)
}

#[test]
fn every_form_of_a_reward_is_hidden_and_resumes() {
    let (file, public) = cleaned(&format!("rewards: {REWARDS}"));
    assert_eq!(file.check_resumes(&public, None), Ok(()));
    assert_eq!(public.clone().without_secrets(), public);
}

#[test]
fn a_sweep_keeps_its_other_parameters() {
    for choices in [format!("[{REWARDS}]"), format!("{{values: [{REWARDS}]}}")] {
        let seed = format!("{{values: [1], when: {{rewards: [{REWARDS}]}}}}");
        let parameters = format!("notify: [SECRET], rewards: {choices}, seed: {seed}");
        let (_, public) = cleaned(&format!("sweep: {{parameters: {{{parameters}}}}}"));
        assert!(public.sweep.unwrap().parameters.keys().eq(["rewards", "seed"]));
    }
}
