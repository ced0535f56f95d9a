//! Advantages and losses of GRPO, RLOO and PPO, compared with TRL.

use fleetune_shared::Scores;
use fleetune_shared::recipe::{Algorithm, Online};
use fleetune_train::objective::{
    Answer, MetricAccumulator, grpo, grpo_advantages, leave_one_out, metrics_of_rewards,
    ppo_policy, ppo_value, rloo, weighted_sums,
};
use serde_json::{Value, from_value};

use crate::objective::online_fixture::{
    Fixture, PpoRollout, assert_metrics, assert_near, online, step_size,
};

fn settings(case: &Value) -> Online {
    online(if case["trainer"] == "RLOOTrainer" { "rloo" } else { "grpo" }, &case["args"])
}

#[test]
fn advantages_and_metrics_of_rewards_are_those_of_trl() {
    let cases = Fixture::read("advantages").cases;
    assert_eq!(cases.len(), 32);
    for case in &cases {
        let (name, online) = (case["name"].as_str().unwrap(), settings(case));
        let scores: Vec<Scores> = from_value(case["rewards"].clone()).unwrap();
        let rewards = online.rewards;
        let totals = weighted_sums(&rewards, &scores);
        let found = match online.algorithm {
            Algorithm::Grpo(it) => grpo_advantages(&it, &rewards, &scores, 4),
            Algorithm::Rloo(it) => leave_one_out(&it, &totals, &[0.0; 8], 4),
            other => panic!("{other:?}"),
        };
        assert_near(
            name,
            &found,
            &from_value::<Vec<f64>>(case["advantages"].clone()).unwrap(),
            1e-5,
        );
        let metrics = metrics_of_rewards(&online.algorithm, &rewards, &scores, &totals, 4);
        assert_metrics(name, &metrics, &case["metrics"], &["completions/", "num_tokens"], 1e-5);
    }
}

#[test]
fn losses_of_grpo_and_rloo_are_those_of_trl() {
    let fixture = Fixture::read("objective");
    assert_eq!(fixture.cases.len(), 24);
    let lengths = fixture.lengths("mask", 1.0);
    let [logps, entropies, old, reference] =
        ["logps", "entropies", "old_logps", "ref_logps"].map(|name| fixture.rows(name, &lengths));
    let answers = Vec::from_iter((0..lengths.len()).map(|at| Answer {
        logps: &logps[at],
        entropies: &entropies[at],
        old: &old[at],
        reference: &reference[at],
        advantage: fixture.tensors["advantages"][at],
    }));
    for case in &fixture.cases {
        let name = case["name"].as_str().unwrap();
        let size = step_size(
            &answers,
            case["args"]["gradient_accumulation_steps"].as_f64().unwrap_or(1.0),
            10.0,
        );
        let found = match settings(case).algorithm {
            Algorithm::Grpo(it) => grpo(&it, it.entropy_coef, size, &answers),
            Algorithm::Rloo(it) => rloo(&it, size, &answers),
            other => panic!("{other:?}"),
        };
        // TRL has the temperatures of SAPO in f32.
        let tolerance = if name == "sapo" { 1e-7 } else { 1e-9 };
        assert_near(name, &[found.loss], &[case["loss"].as_f64().unwrap()], tolerance);
        for (key, found) in
            [("grad", &found.gradient.logps), ("grad_entropy", &found.gradient.entropies)]
        {
            let key = format!("{key}.{name}");
            let expected = fixture.tensors.contains_key(&key).then(|| fixture.rows(&key, &lengths));
            assert_near(&key, found, &expected.unwrap_or_default().concat(), tolerance);
        }
        let mut metrics = found.metrics.means();
        metrics.insert("policy_loss".into(), found.loss + found.bonus);
        // TRL computes shares in f32.
        assert_metrics(name, &metrics, &case["metrics"], &["entropy_coef"], 1e-7);
    }
}

#[test]
fn targets_of_ppo_are_those_of_trl() {
    let fixture = Fixture::read("ppo");
    assert_eq!(fixture.cases.len(), 3);
    for case in &fixture.cases {
        let (name, (rollout, metrics)) =
            (case["name"].as_str().unwrap(), PpoRollout::of(&fixture, case));
        let advantages = Vec::from_iter(rollout.targets.iter().map(|it| it.advantages.clone()));
        let returns = Vec::from_iter(rollout.targets.iter().map(|it| it.returns.clone()));
        for (key, found) in [("advantages", advantages), ("returns", returns)] {
            let (key, lengths) =
                (format!("{name}.rollout.{key}"), Vec::from_iter(found.iter().map(Vec::len)));
            assert_near(&key, &found.concat(), &fixture.rows(&key, &lengths).concat(), 1e-5);
        }
        let of_steps = ["policy/", "loss/", "val/", "lr", "episode", "step"];
        assert_metrics(name, &metrics.means(), &case["logs"][0], &of_steps, 1e-5);
    }
}

#[test]
fn losses_of_ppo_are_those_of_trl() {
    let fixture = Fixture::read("ppo");
    for (case, step) in fixture.cases.iter().flat_map(|case| (0..3).map(move |step| (case, step))) {
        let (PpoRollout { settings, old, targets }, _) = PpoRollout::of(&fixture, case);
        let key = |what: &str| format!("{}.step{step}.{what}", case["name"].as_str().unwrap());
        let order = fixture.tensors[&key("micro_batch_inds")].iter().map(|at| *at as usize);
        let (old, targets): (Vec<_>, Vec<_>) = order.map(|at| (&old[at], &targets[at])).unzip();
        let tokens = Vec::from_iter(old.iter().map(|it| it.len()));
        let positions = Vec::from_iter(targets.iter().map(|it| it.values.len()));

        let logps = fixture.rows(&key("new_logprobs"), &tokens);
        let answers = Vec::from_iter(logps.iter().zip(old).map(|(logps, old)| Answer {
            logps,
            old,
            ..Answer::default()
        }));
        let size = step_size(&answers, 1.0, 9.0);
        let policy = ppo_policy(&settings, size, &answers, &targets);
        let (values, mut metrics) =
            (fixture.rows(&key("vpred"), &positions).concat(), MetricAccumulator::default());
        let (value_loss, dvalues) =
            ppo_value(&settings, values.len() as f64, &values, &targets, &mut metrics);
        metrics.merge(policy.metrics);

        for (what, found, lengths) in [
            ("grad.new_logprobs", policy.gradient.logps, tokens),
            ("grad.vpred", dvalues, positions),
        ] {
            assert_near(&key(what), &found, &fixture.rows(&key(what), &lengths).concat(), 1e-5);
        }
        let mean = |name| metrics.mean(name).unwrap();
        for (what, found) in [
            ("loss", policy.loss + value_loss),
            ("pg_loss", mean("loss/policy_avg")),
            ("vf_loss", mean("loss/value_avg")),
            ("pg_clipfrac", mean("policy/clipfrac_avg")),
            ("vf_clipfrac", mean("val/clipfrac_avg")),
            // TRL's mean counts the padding.
            ("approxkl", mean("policy/approxkl_avg") * size.tokens / 72.0),
        ] {
            assert_near(&key(what), &[found], &fixture.tensors[&key(what)], 1e-5);
        }
    }
}
