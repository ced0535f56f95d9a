//! Names of modules and tensors that match nothing.

use serde_json::json;

use crate::Scenario;

#[test]
#[ignore = "slow"]
fn each_name_without_effect_is_named_and_the_run_resumes() {
    for (mut keys, unmatched) in [
        (json!({"rank_pattern": {"q_proj": 2, "dwon_proj": 4}}), "`dwon_proj` in `rank_pattern`"),
        (
            json!({"target_modules": ["q_proj"], "alpha_pattern": {"up_proj": 4}}),
            "`up_proj` in `alpha_pattern` matches no adapted module",
        ),
        (json!({"exclude_modules": ["q_proj", "proj"]}), "`proj` in `exclude_modules`"),
        (json!({"exclude_modules": "q_proj"}), "`q_proj` in `exclude_modules`"),
        (json!({"layers_to_transform": [1, 2]}), "`2` in `layers_to_transform`"),
        (
            json!({"peft_type": "IA3", "feedforward_modules": ".*dwon_proj"}),
            "`.*dwon_proj` in `feedforward_modules`",
        ),
        (
            json!({"use_peft": false, "unfrozen_parameters": ["lm_head.*", "dwon_proj"]}),
            "`dwon_proj` in `unfrozen_parameters`",
        ),
    ] {
        keys["max_steps"] = 2.into();
        let mut scenario = Scenario::tiny(keys);
        let (_, watch) = scenario.run_until(Some(1));
        assert!(watch.logged(unmatched), "{unmatched}: {:?}", watch.events);
        assert_eq!(
            format!("{:?}", watch.events).matches("has no effect").count(),
            1,
            "{unmatched}"
        );
        scenario.order.resume_from = Some(scenario.order.out.clone());
        assert_eq!(scenario.steps().len(), 1);
    }
}
