//! Dropout: the masks depend only on the position in the run, and evaluation uses none.

use crate::Host;
use candle_core::{Device, Tensor};
use fleetune_compute::ops::{Backend, DropoutMask, F32Cpu};
use fleetune_data::batch::TokenBatch;
use fleetune_model::{DropoutState, Model};
use fleetune_spec::AdapterConfig;

use crate::gradients::{adapted, examples, lora};
use crate::norm;
use crate::passes::Passes;

const HERE: DropoutState = DropoutState { seed: 5, step: 3, micro_batch: 1 };

fn dropping(use_dora: bool) -> Model {
    let config = AdapterConfig { lora_dropout: 0.4, use_dora, ..lora(&[]) };
    adapted("tiny-llama", &config)
}

fn loss_at(model: &mut Model, batch: &TokenBatch, noise: Option<DropoutState>) -> f64 {
    model.noise = noise;
    let loss = model.forward_backward(batch, 1.0).unwrap();
    model.clear_gradients();
    loss
}

#[test]
fn dropout_mask_depends_only_on_position() {
    let mut model = dropping(false);
    let batch = examples();
    let here = loss_at(&mut model, &batch, Some(HERE));
    assert_eq!(loss_at(&mut model, &batch, Some(HERE)), here);
    for elsewhere in [
        DropoutState { seed: 6, ..HERE },
        DropoutState { step: 4, ..HERE },
        DropoutState { micro_batch: 0, ..HERE },
    ] {
        assert_ne!(loss_at(&mut model, &batch, Some(elsewhere)), here, "{elsewhere:?}");
    }
    let still = loss_at(&mut model, &batch, None);
    assert_ne!(still, here);
    // Evaluation ignores the dropout state.
    model.noise = Some(HERE);
    assert!((model.smoothed_loss(&batch, 0.0).unwrap() / still - 1.0).abs() < 1e-6);
}

#[test]
fn the_mean_stays_and_the_share_is_right() {
    let ones = Tensor::ones((400, 501), candle_core::DType::F32, &Device::Cpu).unwrap();
    for p in [0.1, 0.5, 0.9] {
        let masked = |stream| {
            let mask = DropoutMask::new([7; 32], stream, p);
            let dropped = F32Cpu.dropout(&ones.clone().into(), &mask).unwrap();
            dropped.flatten_all().unwrap().to_vec1::<f32>().unwrap()
        };
        let elements = masked(1);
        let count = elements.len() as f64;
        let share = elements.iter().filter(|x| **x == 0.0).count() as f64 / count;
        let mean = elements.iter().map(|x| f64::from(*x)).sum::<f64>() / count;
        // Five standard deviations of the mean of 200,400 samples.
        let deviation = 5.0 * (p * (1.0 - p) / count).sqrt();
        assert!((share - p).abs() < deviation, "{share} of {p}");
        assert!((mean - 1.0).abs() < deviation / (1.0 - p), "{mean}");
        assert_ne!(elements, masked(2));
    }
}

#[test]
#[ignore = "slow"]
fn gradients_behind_a_mask_agree_with_finite_differences() {
    for dora in [false, true] {
        let mut model = dropping(dora);
        model.noise = Some(HERE);
        let batch = examples();
        model.forward_backward(&batch, 1.0).unwrap();
        let derivatives: Vec<(Tensor, Tensor)> = model
            .trainables_mut()
            .map(|t| (t.value.copy().unwrap().host(), t.grad.take().unwrap().host()))
            .collect();
        for index in [0, 1, derivatives.len() / 2, derivatives.len() - 2, derivatives.len() - 1] {
            let (value, grad) = &derivatives[index];
            let step = 4e-3 / norm(grad);
            let mut moved = |by: f64| {
                let learned = model.trainables_mut().nth(index).unwrap();
                learned.value = (value + (grad * by).unwrap()).unwrap().into();
                loss_at(&mut model, &batch, Some(HERE))
            };
            let found = (moved(step) - moved(-step)) / (2.0 * step);
            moved(0.0);
            let expected = norm(grad).powi(2);
            // DoRA's gradient treats row norms as constants, unlike finite differences. Only the
            // gradients of magnitudes are exact.
            let name = model.trainables().nth(index).unwrap().name.clone();
            if !dora || name.ends_with("magnitude_vector") {
                assert!((found / expected - 1.0).abs() < 0.02, "{name}: {found}, {expected}");
            }
        }
    }
}
