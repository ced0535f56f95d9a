//! Gradients of losses on sampled answers, compared with central differences.

use fleetune_shared::recipe::{Algorithm, Grpo, GrpoLoss};
use fleetune_train::objective::{
    Answer, MetricAccumulator, PolicyLoss, StepSize, Targets, grpo, online_dpo, ppo_policy,
    ppo_value, rloo,
};
use serde_json::{Value, json};

use crate::objective::online_fixture::{Fixture, PpoRollout, Rows, assert_near, online, step_size};

/// Returns the central difference of `loss` for each of `values`.
fn slopes(values: &Rows, loss: impl Fn(&Rows) -> f64) -> Vec<f64> {
    const STEP: f64 = 1e-6;
    let places = (0..values.len()).flat_map(|row| (0..values[row].len()).map(move |at| (row, at)));
    let moved = |(row, at): (usize, usize), by: f64| {
        let mut values = values.clone();
        values[row][at] += by;
        loss(&values)
    };
    places.map(|place| (moved(place, STEP) - moved(place, -STEP)) / (2.0 * STEP)).collect()
}

/// Eight answers whose ratios lie within the bounds and beyond both, but near none.
struct Point {
    logps: Rows,
    entropies: Rows,
    old: Rows,
    reference: Rows,
    advantages: Vec<f64>,
}

impl Point {
    fn new() -> Self {
        let fixture = Fixture::read("objective");
        let lengths = fixture.lengths("mask", 1.0);
        let [logps, entropies, old, reference] = ["logps", "entropies", "old_logps", "ref_logps"]
            .map(|name| fixture.rows(name, &lengths));
        Self { logps, entropies, old, reference, advantages: fixture.tensors["advantages"].clone() }
    }

    fn loss(
        &self,
        [logps, entropies, old]: [&Rows; 3],
        of: impl Fn(StepSize, &[Answer<'_>]) -> PolicyLoss,
    ) -> PolicyLoss {
        let answers = Vec::from_iter((0..logps.len()).map(|at| Answer {
            logps: &logps[at],
            entropies: &entropies[at],
            old: &old[at],
            reference: &self.reference[at],
            advantage: self.advantages[at],
        }));
        of(step_size(&answers, 2.0, 10.0), &answers)
    }

    fn with_logps(
        &self,
        logps: &Rows,
        of: impl Fn(StepSize, &[Answer<'_>]) -> PolicyLoss,
    ) -> PolicyLoss {
        self.loss([logps, &self.entropies, &self.old], of)
    }

    #[track_caller]
    fn assert_slopes(&self, what: &str, of: impl Fn(StepSize, &[Answer<'_>]) -> PolicyLoss) {
        let expected = slopes(&self.logps, |logps| self.with_logps(logps, &of).loss);
        assert!(expected.iter().any(|slope| slope.abs() > 1e-3), "{what}");
        assert_near(what, &self.with_logps(&self.logps, of).gradient.logps, &expected, 1e-8);
    }

    /// Returns the loss of CISPO or VESPO at `logps`, with the weights of this point. The old
    /// log-probabilities move along in the policy term, so that its ratios stay.
    fn with_constant_weights(&self, settings: &Grpo, logps: &Rows) -> f64 {
        let along = |at: usize| {
            let each = self.old[at].iter().zip(&logps[at]).zip(&self.logps[at]);
            each.map(|((old, moved), logp)| old + moved - logp).collect()
        };
        let loss = |beta: f64, old: &Rows| {
            let of = |size, answers: &[Answer<'_>]| {
                grpo(&Grpo { beta, ..*settings }, 0.0, size, answers)
            };
            self.loss([logps, &self.entropies, old], of).loss
        };
        let kl_term = loss(settings.beta, &self.old) - loss(0.0, &self.old);
        loss(0.0, &(0..logps.len()).map(along).collect()) + kl_term
    }
}

fn grpo_settings(keys: &Value) -> Grpo {
    let Algorithm::Grpo(settings) = online("grpo", keys).algorithm else { panic!("{keys}") };
    settings
}

#[test]
fn every_loss_of_grpo() {
    let point = Point::new();
    let variants = [
        json!({}),
        json!({"beta": 0.3}),
        json!({"beta": 0.3, "use_bias_correction_kl": false}),
        json!({"delta": 1.25, "epsilon": 0.1, "epsilon_high": 1.1}),
        json!({"beta": 0.3, "top_entropy_quantile": 0.6, "off_policy_mask_threshold": 0.05}),
    ];
    for (name, loss) in GrpoLoss::ALL {
        for (level, mut keys) in ["token", "sequence"]
            .into_iter()
            .flat_map(|level| variants.clone().map(|it| (level, it)))
        {
            (keys["loss_type"], keys["importance_sampling_level"]) = (name.into(), level.into());
            let (what, settings) = (keys.to_string(), grpo_settings(&keys));
            let of = |size, answers: &[Answer<'_>]| grpo(&settings, 0.0, size, answers);
            if matches!(loss, GrpoLoss::Cispo | GrpoLoss::Vespo) {
                let expected =
                    slopes(&point.logps, |logps| point.with_constant_weights(&settings, logps));
                assert_near(
                    &what,
                    &point.with_logps(&point.logps, of).gradient.logps,
                    &expected,
                    1e-8,
                );
            } else {
                point.assert_slopes(&what, of);
            }
        }
    }
}

#[test]
fn the_entropy_bonus() {
    let point = Point::new();
    for quantile in [1.0, 0.6] {
        let settings = grpo_settings(&json!({"top_entropy_quantile": quantile}));
        let at = |entropies: &Rows| {
            point.loss([&point.logps, entropies, &point.old], |size, answers| {
                grpo(&settings, 0.3, size, answers)
            })
        };
        let expected = slopes(&point.entropies, |entropies| at(entropies).loss);
        assert_near(
            &format!("quantile {quantile}"),
            &at(&point.entropies).gradient.entropies,
            &expected,
            1e-8,
        );
    }
}

#[test]
fn rloo_and_online_dpo() {
    let point = Point::new();
    for (task, keys) in [
        ("rloo", json!({})),
        ("rloo", json!({"epsilon": 0.6, "epsilon_high": 3.0})),
        ("online_dpo", json!({"beta": 0.7})),
        ("online_dpo", json!({"beta": 0.7, "loss_type": "ipo"})),
    ] {
        let algorithm = online(task, &keys).algorithm;
        point.assert_slopes(&format!("{task} {keys}"), |size, answers| match &algorithm {
            Algorithm::Rloo(it) => rloo(it, size, answers),
            Algorithm::OnlineDpo(it) => online_dpo(it, size, answers),
            other => panic!("{other:?}"),
        });
    }
}

#[test]
fn both_losses_of_ppo() {
    let fixture = Fixture::read("ppo");
    let (PpoRollout { settings, old, targets }, _) = PpoRollout::of(&fixture, &fixture.cases[0]);
    let targets: Vec<&Targets> = targets.iter().collect();
    // Moves values by up to 0.37 to either side; both losses clip at about 0.2.
    let moved = |row: &Vec<f64>| {
        row.iter().zip(0..).map(|(it, at)| it + 0.37 * f64::from(at + 1).sin()).collect()
    };

    let logps: Rows = old.iter().map(moved).collect();
    let (entropies, reference) = (logps.clone(), old.clone());
    let point = Point { logps, entropies, old, reference, advantages: vec![0.0; 8] };
    point.assert_slopes("policy", |size, answers| ppo_policy(&settings, size, answers, &targets));

    let values: Rows = targets.iter().map(|it| moved(&it.values)).collect();
    let at = |values: &Rows| {
        ppo_value(&settings, 70.0, &values.concat(), &targets, &mut MetricAccumulator::default())
    };
    let gradient = at(&values).1;
    assert!(gradient.contains(&0.0) && gradient.iter().any(|it| *it != 0.0));
    assert_near("value", &gradient, &slopes(&values, |values| at(values).0), 1e-8);
}
