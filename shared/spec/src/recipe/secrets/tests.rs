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

#[test]
fn other_users_get_placeholders_that_no_submission_may_have() {
    let sweep = format!("sweep: {{parameters: {{notify: [SECRET], rewards: [{REWARDS}]}}}}");
    let (file, _) = cleaned(&format!("rewards: {REWARDS}\n{sweep}"));
    let mut hidden = file.clone().with_placeholders();
    assert!(!json!(hidden).to_string().contains("SECRET"), "{}", json!(hidden));
    assert_eq!(file.check_own_secrets(), Ok(()));
    let restored = hidden.clone().with_secrets_of(&file);
    assert_eq!(RecipeKeys { sweep: file.sweep.clone(), ..restored }, file);
    for name in ["notify", "rewards", "sweep"] {
        let refusal = hidden.check_own_secrets().unwrap_err().to_string();
        assert!(refusal.contains(&format!("`{name}` is a placeholder")), "{refusal}");
        hidden = hidden.without(|key| key.name() == name);
    }
    assert_eq!(hidden.check_own_secrets(), Ok(()));
}

#[test]
fn neither_debug_output_nor_an_error_has_a_secret() {
    let (file, _) = cleaned(&format!("rewards: {REWARDS}"));
    let (other, _) = cleaned("rewards: [json]");
    let (control, _) = cleaned(r#"rewards: [{http: "http://a/SECRET\e"}]"#);
    let invalid = RecipeKeys { notify: Some("a.example/SECRET".into()), ..file.clone() };
    for text in [
        format!("{:?}", file.clone().into_accepted().unwrap()),
        other.check_resumes(&file, None).unwrap_err().to_string(),
        control.check_received().unwrap_err().to_string(),
        invalid.check_received().unwrap_err().to_string(),
    ] {
        assert!(!text.contains("SECRET"), "{text}");
    }
}

#[test]
fn hidden_values_of_trials_stay_distinct() {
    let shown =
        |key: &str, text: &str| public_values(&[(key.into(), text.into())].into())[key].clone();
    for (key, text) in [
        ("notify", "https://a/SECRET"),
        ("rewards", r#"[{"command":["a","SECRET"]}]"#),
        ("rewards", "[{command: [a, SECRET]}]"),
        ("scorers.0.command.1", "SECRET"),
    ] {
        assert!(!shown(key, text).contains("SECRET"), "{key}");
        assert_ne!(shown(key, text), shown(key, &text.replace("SECRET", "OTHER")));
    }
    for (key, text) in [("r", "8"), ("rewards", r#"["json"]"#), ("rewards.0.weight", "2")] {
        assert_eq!(shown(key, text), text);
    }
}

#[test]
fn the_unchanged_choices_of_a_sweep_get_their_secrets_back() {
    let choices = json!({"values": [[{"command": ["a", "ONE"]}], [{"command": ["a", "TWO"]}]]});
    let sweep = serde_json::from_value(json!({"parameters": {"rewards": choices}})).unwrap();
    let original = RecipeKeys { sweep, ..RecipeKeys::default() };
    let hidden = original.clone().with_placeholders();
    assert!(!json!(hidden).to_string().contains("ONE"));
    assert_eq!(json!(hidden.with_secrets_of(&original)), json!(original));
}
