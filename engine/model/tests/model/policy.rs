//! Gradients of the passes of reinforcement learning, compared with central differences.

use fleetune_model::adapter::Adapter;
use fleetune_model::{AdapterSlot, Model, PolicyGradient};

use crate::gradients::{adapted, examples, examples_of, lora, noise_like};
use crate::{Host, fixture, norm};

/// Returns `count` weights of both signs.
fn weights(count: usize, frequency: f64) -> Vec<f64> {
    (1..=count).map(|at| (frequency * at as f64).sin()).collect()
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

/// Compares the gradients of the last and of every fourth tensor with the change of `loss` in a
/// random direction.
fn assert_slopes(what: &str, model: &mut Model, loss: impl Fn(&Model) -> f64) {
    const STEP: f64 = 2e-3;
    for at in (0..model.trainables().count()).rev().step_by(4) {
        let trainable = model.trainables().nth(at).unwrap();
        let (name, start) = (trainable.name.clone(), trainable.value.host());
        let (grad, direction) =
            (trainable.grad.as_ref().unwrap().host(), noise_like(at as u64 + 40, &start, 1.0));
        let derivative: f32 = (&grad * &direction).unwrap().sum_all().unwrap().to_scalar().unwrap();
        let mut moved = |step: f64| {
            let value = (&start + (&direction * step).unwrap()).unwrap();
            model.trainables_mut().nth(at).unwrap().value = value.into();
            loss(model)
        };
        let difference = (moved(STEP) - moved(-STEP)) / (2.0 * STEP);
        model.trainables_mut().nth(at).unwrap().value = start.into();
        // A derivative in such a direction is about 0.3 times the norm. The rest is the error of f32.
        let tolerance = 0.005 * norm(&grad) + 0.005;
        assert!(tolerance < 0.03 * norm(&grad), "{what}, {name}: too small a gradient to tell");
        let is_near = (difference - f64::from(derivative)).abs() < tolerance;
        assert!(is_near, "{what}, {name}: {difference} by differences, {derivative} by gradient");
    }
}

#[test]
fn log_probabilities_and_entropies_at_a_temperature_agree_with_finite_differences() {
    const TEMPERATURE: f64 = 0.6;
    // Gemma 2 caps its logits before the temperature applies.
    for (name, of_logps) in [("tiny-llama", 1.0), ("tiny-llama", 0.0), ("tiny-gemma2", 0.3)] {
        let mut model = Model::load(&fixture(&format!("models/{name}"))).unwrap();
        model.train_full();
        let batch = examples_of(model.spec().vocab_size);
        let logps = weights(batch.supervised(), 1.0).into_iter().map(|it| it * of_logps).collect();
        let gradient = PolicyGradient { logps, entropies: weights(batch.supervised(), 2.3) };
        let seen =
            model.forward_backward_policy(&batch, TEMPERATURE, |tokens| (tokens, gradient.clone()));
        assert_eq!(seen.unwrap(), model.policy(&batch, TEMPERATURE, true).unwrap());
        assert_slopes(name, &mut model, |model| {
            let tokens = model.policy(&batch, TEMPERATURE, true).unwrap();
            dot(&tokens.logps, &gradient.logps) + dot(&tokens.entropies, &gradient.entropies)
        });
    }
}

#[test]
fn values_in_a_slot_agree_with_finite_differences_and_leave_the_policy_alone() {
    let (batch, mut model) = (examples(), adapted("tiny-llama", &lora(&[])));
    let adapter =
        Adapter::initialize(model.spec(), lora(&["q_proj", "v_proj", "down_proj"]), 3).unwrap();
    let mut slot = AdapterSlot::new(&model, adapter).unwrap().with_score(&model, None, 5).unwrap();
    for (at, trainable) in slot.trainables_mut().enumerate() {
        trainable.value = noise_like(at as u64 + 70, &trainable.value, 0.4).into();
    }
    let (before, rows) =
        (model.policy(&batch, 1.0, true).unwrap(), Vec::from_iter((3..241).step_by(3)));
    let pulls = weights(rows.len(), 1.0);
    model.with_slot(&mut slot, |model| {
        let seen = model.forward_backward_scored_at(&batch, &rows, |values| {
            Ok((values.to_vec(), pulls.clone()))
        });
        assert_eq!(seen.unwrap(), model.scores_at(&batch, &rows).unwrap());
        assert_slopes("value model", model, |model| {
            dot(&model.scores_at(&batch, &rows).unwrap(), &pulls)
        });
    });
    assert!(slot.trainables_mut().all(|it| it.grad.as_ref().is_some_and(|grad| norm(grad) > 0.0)));
    assert!(model.trainables().all(|it| it.grad.is_none()) && !model.has_score_head());
    assert_eq!(model.policy(&batch, 1.0, true).unwrap(), before);
}
