//! Losses, gradients and optimizer steps.

use fleetune_model::{Model, adapter, read_all};

use super::*;

const GRADIENTS: &str = "loop.gradients.safetensors";

/// Returns the elements of all tensors of a file, in the order of their names.
fn elements(path: &Path) -> Vec<f32> {
    let tensors = read_all(path).unwrap().into_values();
    tensors.flat_map(|it| it.flatten_all().unwrap().to_vec1::<f32>().unwrap()).collect()
}

/// Computes the log-probabilities of all targets from the whole logits of single rows.
fn reference_logps(model: &Model, rows: &[Row]) -> Vec<f64> {
    let mut logps = Vec::new();
    for row in rows {
        let logits = model.logits(&row.tokens).unwrap().flatten_all().unwrap();
        let logits = logits.to_vec1::<f32>().unwrap();
        for (logits, target) in logits.chunks(model.spec().vocab_size).zip(&row.targets) {
            let sum: f64 = logits.iter().map(|logit| f64::from(*logit).exp()).sum();
            logps.push(f64::from(logits[*target as usize]) - sum.ln());
        }
    }
    logps
}

/// Computes a loss by its definition. CISPO takes its ratios from `constant`.
fn reference_loss(loss: Loss, rows: &[Row], logps: &[f64], constant: &[f64]) -> f64 {
    let sampled = Vec::from_iter(rows.iter().flat_map(|row| &row.logprobs));
    let of_token = |(at, weight): (usize, &f32)| {
        let ratio = |logps: &[f64]| (logps[at] - f64::from(*sampled[at])).exp();
        let weight = f64::from(*weight);
        match loss {
            Loss::CrossEntropy => weight * logps[at],
            Loss::ImportanceSampling => weight * ratio(logps),
            Loss::Ppo { low, high } => {
                f64::min(weight * ratio(logps), weight * ratio(logps).clamp(low, high))
            }
            Loss::Cispo { low, high } => weight * ratio(constant).clamp(low, high) * logps[at],
        }
    };
    -rows.iter().flat_map(|row| &row.weights).enumerate().map(of_token).sum::<f64>()
}

#[test]
fn gradients_of_all_losses_match_finite_differences() {
    const DISTANCE: f64 = 4e-3;
    // After a step, B is not 0 and A has gradients.
    let first = Attempt::tiny();
    first.run([backward(rows(0)), STEP]);
    let mut model = Model::load(&first.0.order.model).unwrap();
    model.attach(adapter::load(&first.checkpoint()).unwrap()).unwrap();
    let logps = reference_logps(&model, &rows(5));
    let (low, high) = (0.8, 1.2);
    let clipped = [Loss::Ppo { low, high }, Loss::Cispo { low, high }];
    for loss in [Loss::CrossEntropy, Loss::ImportanceSampling].into_iter().chain(clipped) {
        let mut batch = rows(5);
        let shifts = [-0.6, 0.0, 0.6].into_iter().cycle();
        let mut sampled = logps.iter().zip(shifts).map(|(logp, shift)| (logp + shift) as f32);
        for row in batch.iter_mut().filter(|_| loss != Loss::CrossEntropy) {
            row.logprobs = sampled.by_ref().take(row.tokens.len()).collect();
        }
        let attempt = first.successor();
        let pass = |backward| Command::Forward { rows: batch.clone(), loss, backward };
        for reply in &attempt.run([backward(rows(0)), STEP, pass(false), pass(true)])[2..] {
            let (found, sum) = computed(reply);
            assert_close(&found.concat(), &Vec::from_iter(logps.iter().map(|it| *it as f32)), 1e-4);
            assert!((sum - reference_loss(loss, &batch, &logps, &logps)).abs() < 1e-3, "{loss:?}");
        }
        let gradients = read_all(&attempt.checkpoint().join(GRADIENTS)).unwrap();
        assert_eq!(gradients.len(), 10);
        for (name, gradient) in gradients {
            let values = gradient.flatten_all().unwrap().to_vec1::<f32>().unwrap();
            let norm = values.iter().map(|it| f64::from(*it).powi(2)).sum::<f64>().sqrt();
            // The slope along the gradient is its norm. The last move restores the weights.
            let [above, below, _] = [1.0, -2.0, 1.0].map(|moves| {
                let trainable = model.trainables_mut().find(|it| it.name == name).unwrap();
                let change = (&gradient * (moves * DISTANCE / norm)).unwrap();
                trainable.value = (trainable.value.clone() + change).unwrap();
                reference_loss(loss, &batch, &reference_logps(&model, &batch), &logps)
            });
            let slope = (above - below) / (2.0 * DISTANCE);
            assert!((slope / norm - 1.0).abs() < 1e-2, "{loss:?}, {name}: {slope}, {norm}");
        }
    }
}

#[test]
fn each_step_has_its_own_settings_of_adamw() {
    let second = AdamStep {
        learning_rate: 0.3,
        beta1: 0.5,
        beta2: 0.7,
        eps: 1.0,
        weight_decay: 0.2,
        grad_clip_norm: 5.0,
    };
    let attempt = Attempt::new(&fixture("models/tiny-llama"), json!({"save_total_limit": 9}));
    let round = |adam| [backward(rows(0)), Command::Save, Command::Step(adam)];
    // The first step finds no gradients, so it does not count.
    let replies = attempt.run([STEP].into_iter().chain([ADAM, second].into_iter().flat_map(round)));
    assert_eq!(replies[0], Reply::Step { step: 0, grad_norm: None });

    let read = |at, file| elements(&attempt.0.order.out.join(checkpoint::name_of(at)).join(file));
    let mut states = Vec::from_iter(read(3, WEIGHTS).iter().map(|it| (f64::from(*it), 0.0, 0.0)));
    for (step, adam) in [(1, ADAM), (2, second)] {
        let grads = Vec::from_iter(read(3 * step as u64, GRADIENTS).into_iter().map(f64::from));
        let norm = grads.iter().map(|it| it * it).sum::<f64>().sqrt();
        assert!(norm > second.grad_clip_norm);
        let factor = if step == 2 { adam.grad_clip_norm / norm } else { 1.0 };
        for ((value, mean, square), grad) in states.iter_mut().zip(grads) {
            *mean = adam.beta1 * *mean + (1.0 - adam.beta1) * grad * factor;
            *square = adam.beta2 * *square + (1.0 - adam.beta2) * (grad * factor).powi(2);
            let root = (*square / (1.0 - adam.beta2.powi(step))).sqrt();
            *value *= 1.0 - adam.learning_rate * adam.weight_decay;
            *value -=
                adam.learning_rate * *mean / (1.0 - adam.beta1.powi(step)) / (root + adam.eps);
        }
    }
    assert_close(&read(7, WEIGHTS), &Vec::from_iter(states.iter().map(|it| it.0 as f32)), 1e-6);
}

#[test]
fn gradients_add_up_and_a_bad_batch_leaves_no_trace() {
    let clean = Attempt::tiny();
    clean.run([backward([rows(0), rows(3)].concat()), STEP]);

    let after_good = |bad: Row| backward([rows(9), vec![bad]].concat());
    let unlikely = Row { logprobs: vec![-1e4; 4], ..row(0, 4) };
    let loss = Loss::ImportanceSampling;
    let mistakes = [
        (after_good(row(0, 33)), "row 3 has 33 tokens, and `max_length` is 32"),
        (after_good(row(0, 0)), "row 3: it is empty"),
        (after_good(Row { targets: vec![1, 512], ..row(0, 2) }), "row 3: target 1 is 512"),
        (after_good(Row { weights: vec![1.0], ..row(0, 2) }), "row 3: it has 1 weights"),
        (after_good(Row { weights: vec![1e30; 2], ..row(0, 2) }), "the norm of the gradients"),
        (Command::Forward { rows: vec![unlikely], loss, backward: true }, "position 1 is -inf"),
        (backward(Vec::new()), "the batch is empty"),
        (Command::Step(AdamStep { eps: 0.0, ..ADAM }), "`eps` is 0.0"),
    ];
    let bad = mistakes.clone().map(|(command, _)| command);
    let [head, tail] = [backward(rows(0)), backward(rows(3))];
    let attempt = Attempt::tiny();
    let replies = attempt.run([&bad[..], &[STEP, head], &bad, &[tail, STEP]].concat());
    for (index, (_, message)) in mistakes.iter().enumerate() {
        assert_refused(&replies[index], message);
        assert_refused(&replies[index + bad.len() + 2], message);
    }
    for file in [WEIGHTS, "optimizer.safetensors"] {
        assert!(attempt.saved(file) == clean.saved(file), "{file}");
    }
}
