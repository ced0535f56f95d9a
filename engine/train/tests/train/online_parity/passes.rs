//! Single passes through tiny models: log-probabilities, values, losses and gradients of parameters.

use std::collections::BTreeMap;

use candle_core::Tensor;
use fleetune_compute::open_backend;
use fleetune_compute::tensor::Device;
use fleetune_data::batch::{TokenBatch, TokenRow};
use fleetune_data::{IGNORED, Row};
use fleetune_model::{AdapterSlot, Model, PolicyGradient, adapter};
use fleetune_shared::recipe::{Algorithm, Quantization};
use fleetune_train::objective::{Answer, MetricAccumulator, grpo, ppo_policy, ppo_value};

use super::ids;
use super::online_fixture::{Fixture, PpoRollout, assert_metrics, assert_near, online, step_size};
use crate::{device, fixture};

type Gradients = BTreeMap<String, Vec<f64>>;

fn tiny(prepare: impl FnOnce(&mut Model)) -> Model {
    on_device("models/tiny-llama", prepare)
}

/// Returns the model of a fixture on the device, after `prepare` has made it trainable.
fn on_device(path: &str, prepare: impl FnOnce(&mut Model)) -> Model {
    let mut model = Model::load(&fixture(path)).unwrap();
    prepare(&mut model);
    let ops = open_backend(device(), 0, Quantization::Float32.activations()).unwrap();
    model.move_to_device(ops).unwrap();
    model
}

fn row(prompt: &[f64], answer: &[f64]) -> Row {
    let labels = prompt.iter().map(|_| IGNORED).chain(answer.iter().map(|id| *id as i64));
    Row { input_ids: ids(&[prompt, answer].concat()), labels: labels.collect() }
}

/// Returns a batch in which neighbours share their prompt, and one in which they do not.
fn layouts(rows: &[Row]) -> [TokenBatch; 2] {
    let rows: Vec<_> = rows.iter().cloned().map(TokenRow::from).collect();
    [
        TokenBatch::from_groups(rows.chunk_by(|a, b| a.input_ids[0] == b.input_ids[0])),
        TokenBatch::of(&rows),
    ]
}

/// Splits values into those of each answer.
fn split<'a>(mut values: &'a [f64], lengths: &[usize]) -> Vec<&'a [f64]> {
    lengths.iter().map(|length| values.split_off(..*length).unwrap()).collect()
}

fn take_gradients(model: &mut Model) -> Gradients {
    let each = model.trainables_mut().filter_map(|trainable| {
        let grad = trainable.grad.take()?.to_device(&Device::Cpu).unwrap();
        let elements = grad.on_cpu().unwrap().flatten_all().unwrap().to_vec1::<f32>().unwrap();
        Some((trainable.name.clone(), elements.into_iter().map(f64::from).collect()))
    });
    each.collect()
}

fn norm(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().map(|it| it * it).sum::<f64>().sqrt()
}

/// Compares gradients within `tolerance` times their norm.
fn assert_gradients<'a>(
    what: &str,
    found: &Gradients,
    expected: impl Iterator<Item = (&'a str, &'a [f64])>,
    tolerance: f64,
) {
    for (name, expected) in expected {
        let error = norm(found[name].iter().zip(expected).map(|(a, b)| a - b))
            / norm(expected.iter().copied());
        assert!(error < tolerance, "{what}: the gradient of {name} is off by {error:e}");
    }
}

#[test]
fn grpo_has_the_gradients_of_trl_with_and_without_shared_prompts() {
    let trl = Fixture::read("model");
    assert_eq!(trl.cases.len(), 9);
    let padded = trl.tensors["prompt_ids"].chunks(3).zip(trl.lengths("prompt_mask", 1.0));
    let prompts = Vec::from_iter(padded.map(|(ids, length)| &ids[ids.len() - length..]));
    for case in &trl.cases {
        let (name, online) = (case["name"].as_str().unwrap(), online("grpo", &case["args"]));
        let Algorithm::Grpo(settings) = online.algorithm else { panic!("{case}") };
        let (key, temperature) =
            (|what: &str| format!("{name}.{what}"), online.generation.temperature);
        let lengths = trl.lengths(&key("completion_mask"), 1.0);
        let table = |what: &str| trl.rows(&key(what), &lengths);
        let (old, reference) = (
            table("old_logps"),
            table(if settings.beta == 0.0 { "old_logps" } else { "ref_logps" }),
        );
        let tokens = prompts.iter().zip(trl.rows("completion_ids", &lengths));
        let rows = Vec::from_iter(
            tokens.filter(|(_, it)| !it.is_empty()).map(|(prompt, it)| row(prompt, &it)),
        );
        let batches = layouts(&rows);
        assert!(batches[0].tokens_computed() < batches[1].tokens_computed());

        let has_adapter = name == "lora_kl";
        let mut model = tiny(|model| match has_adapter {
            true => _ = model.attach(adapter::load(&fixture("rl/adapter")).unwrap()).unwrap(),
            false => model.train_full(),
        });
        if has_adapter {
            let mut base = AdapterSlot::empty(&model);
            let found =
                model.with_slot(&mut base, |base| base.policy(&batches[0], temperature, true));
            assert_near("reference", &found.unwrap().logps, &reference.concat(), 1e-5);
        }
        let [shared, separate] = batches.map(|batch| {
            let found = model.forward_backward_policy(&batch, temperature, |tokens| {
                assert_near(&key("logps"), &tokens.logps, &table("logps").concat(), 1e-5);
                assert_near(
                    &key("entropies"),
                    &tokens.entropies,
                    &table("entropies").concat(),
                    1e-5,
                );
                let [logps, entropies] =
                    [&tokens.logps, &tokens.entropies].map(|it| split(it, &lengths));
                let answers = Vec::from_iter((0..lengths.len()).map(|at| Answer {
                    logps: logps[at],
                    entropies: entropies[at],
                    old: &old[at],
                    reference: &reference[at],
                    advantage: trl.tensors[&key("advantages")][at],
                }));
                let loss =
                    grpo(&settings, settings.entropy_coef, step_size(&answers, 1.0, 7.0), &answers);
                ((loss.loss, loss.metrics.means()), loss.gradient)
            });
            let ((loss, metrics), gradients) = (found.unwrap(), take_gradients(&mut model));
            let found = [loss, norm(gradients.values().flatten().copied())];
            assert_near(
                name,
                &found,
                &["loss", "grad_norm"].map(|it| case[it].as_f64().unwrap()),
                1e-4,
            );
            assert_metrics(
                name,
                &metrics,
                &case["metrics"],
                &["entropy_coef", "policy_loss"],
                1e-4,
            );
            assert_gradients(name, &gradients, trl.below(&key("grad.")), 1e-4);
            gradients
        });
        assert_gradients(
            name,
            &shared,
            separate.iter().map(|(name, it)| (&name[..], &it[..])),
            1e-5,
        );
    }
}

/// The tests of each family compare separate rows with transformers.
#[test]
fn hybrids_have_equal_policy_gradients_with_and_without_shared_prompts() {
    let tokens = |first: usize, count| {
        Vec::from_iter((0..count).map(|at| (1 + (first + 7 * at) % 61) as f64))
    };
    let group = |prompt: Vec<f64>| [1, 9, 4].map(|length| row(&prompt, &tokens(length, length)));
    let rows = Vec::from_iter([tokens(3, 70), tokens(5, 6)].into_iter().flat_map(group));
    for name in ["qwen3_5-text", "lfm2-untied", "nemotron_h-dense"] {
        let mut model = on_device(&format!("families/{name}/model"), Model::train_full);
        let batches = layouts(&rows);
        assert_eq!(batches[1].tokens_computed() - batches[0].tokens_computed(), 2 * (69 + 5));
        let [shared, separate] = batches.map(|batch| {
            let logps = model.forward_backward_policy(&batch, 0.7, |tokens| {
                let pull = |at: usize| if at.is_multiple_of(3) { -0.5 } else { 0.2 };
                let logps = Vec::from_iter((0..tokens.logps.len()).map(pull));
                (tokens.logps, PolicyGradient { entropies: vec![0.1; logps.len()], logps })
            });
            (logps.unwrap(), take_gradients(&mut model))
        });
        assert_near(name, &shared.0, &separate.0, 1e-4);
        assert_eq!(separate.1.len(), model.trainables_mut().count(), "{name}");
        let expected = separate.1.iter().map(|(name, it)| (&name[..], &it[..]));
        assert_gradients(name, &shared.1, expected, 1e-4);
    }
}

#[test]
fn ppo_has_the_gradients_of_trl_for_policy_and_value_model() {
    let trl = Fixture::read("ppo");
    let mut policy = tiny(|model| {
        model.train_full();
        let head = model.trainables_mut().find(|it| it.name == "lm_head.weight").unwrap();
        head.value = (head.value.on_cpu().unwrap() * 1.1).unwrap().into();
    });
    let mut critic = tiny(|model| {
        let score = trl.tensors["value.score.weight"].iter().map(|it| *it as f32);
        let score =
            Tensor::from_iter(score, &candle_core::Device::Cpu).unwrap().unsqueeze(0).unwrap();
        model.train_full();
        model.add_score_head(Some(score.into()), 0).unwrap();
    });
    for case in &trl.cases {
        let (name, (PpoRollout { settings, old, targets }, _)) =
            (case["name"].as_str().unwrap(), PpoRollout::of(&trl, case));
        let (key, targets) = (|what: &str| format!("{name}.{what}"), Vec::from_iter(&targets));
        let lengths = Vec::from_iter(old.iter().map(Vec::len));
        let tokens = trl.tensors[&key("rollout.queries")]
            .chunks(4)
            .zip(trl.rows(&key("rollout.responses"), &lengths));
        let [batch, _] =
            layouts(&Vec::from_iter(tokens.map(|(prompt, answer)| row(prompt, &answer))));

        let policy_loss = policy.forward_backward_policy(&batch, 0.7, |tokens| {
            assert_near(&key("logps"), &tokens.logps, &old.concat(), 1e-5);
            let each = split(&tokens.logps, &lengths).into_iter().zip(&old);
            let answers =
                Vec::from_iter(each.map(|(logps, old)| Answer { logps, old, ..Answer::default() }));
            let loss = ppo_policy(&settings, step_size(&answers, 1.0, 9.0), &answers, &targets);
            (loss.loss, loss.gradient)
        });
        let rows = batch.examples().zip(&targets).flat_map(|(own, targets)| {
            (own.end as u32 - targets.advantages.len() as u32 - 1..).take(targets.values.len())
        });
        let value_loss =
            critic.forward_backward_scored_at(&batch, &Vec::from_iter(rows), |values| {
                let expected =
                    Vec::from_iter(targets.iter().flat_map(|it| it.values.iter().copied()));
                assert_near(&key("values"), values, &expected, 1e-5);
                Ok(ppo_value(
                    &settings,
                    values.len() as f64,
                    values,
                    &targets,
                    &mut MetricAccumulator::default(),
                ))
            });
        assert_near(
            name,
            &[policy_loss.unwrap() + value_loss.unwrap()],
            &trl.tensors[&key("step0.loss")],
            1e-5,
        );
        for (model, role) in [(&mut policy, "policy"), (&mut critic, "value_model")] {
            assert_gradients(
                name,
                &take_gradients(model),
                trl.below(&key(&format!("step0.grad.{role}."))),
                1e-5,
            );
        }
    }
}
