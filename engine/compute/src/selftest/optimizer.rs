//! Steps of AdamW and Adafactor, compared with the CPU.

use fleetune_shared::recipe;

use crate::Result;
use crate::ops::{Backend, F32Cpu};
use crate::optim::{
    Adafactor, AdamW, ElementRule, MomentFormat, Rounding, Step, TensorUpdate, Values, update,
};
use crate::tensor::{Device, Tensor};

/// Elements of the tensor: one block and an incomplete one.
const COUNT: usize = 300;

/// Returns the largest difference between the values after two steps on the device of `ops` and on
/// the CPU, with moments in `formats`.
pub(super) fn difference(ops: &dyn Backend, formats: [MomentFormat; 2]) -> Result<f64> {
    let settings = recipe::AdamW { beta1: 0.9, beta2: 0.999, epsilon: 1e-8, weight_decay: 0.01 };
    let place = ops.device();
    let mut expected = wave(0.0);
    let values = Tensor::from_slice(&expected, COUNT, &place)?;
    let mut moments = formats.map(|format| format.zeros(COUNT));
    let on_device = formats.map(|format| format.tensors(COUNT, &place, false));
    let on_device = on_device.into_iter().collect::<Result<Vec<_>>>()?;
    for number in 1..=2 {
        let step = Step { number, learning_rate: 1e-2, weight_decay: 0.01, grad_factor: 0.7 };
        let (rule, rounding) = (AdamW::new(settings, &step), Rounding::new(7, number, "values"));
        let grads = wave(number as f32);
        update(rule, Values::F32(&mut expected), &grads, &mut moments, rounding);
        let grads = Tensor::from_slice(&grads, COUNT, &place)?;
        ops.update(&[TensorUpdate {
            rule: ElementRule::AdamW(rule),
            rounding,
            values: values.clone(),
            grads,
            moments: on_device.clone(),
        }])?;
    }
    largest(&values, &expected)
}

/// Returns the largest difference between the elements of a matrix after two steps of Adafactor on
/// the device of `ops` and on the CPU.
pub(super) fn adafactor_difference(ops: &dyn Backend) -> Result<f64> {
    let dims = [COUNT / 20, 20];
    let matrix = |phase: f32, device: &Device| Tensor::from_slice(&wave(phase), &dims[..], device);
    let run = |ops: &dyn Backend| -> Result<Tensor> {
        let place = ops.device();
        let (values, moment) = (matrix(0.0, &place)?, Adafactor::zeros(&dims, &place)?);
        for number in 1..=2 {
            let step = Step { number, learning_rate: 1e-2, weight_decay: 0.01, grad_factor: 0.7 };
            let rounding = Rounding::new(7, number, "values");
            ops.adafactor(&step, rounding, &values, &matrix(number as f32, &place)?, &moment)?;
        }
        values.flatten_all()
    };
    largest(&run(ops)?, &run(&F32Cpu)?.to_vec1()?)
}

fn wave(phase: f32) -> Vec<f32> {
    (0..COUNT).map(|i| ((i * i) as f32 * 0.013 + phase).sin()).collect()
}

fn largest(found: &Tensor, expected: &[f32]) -> Result<f64> {
    let found: Vec<f32> = found.to_vec1()?;
    let differences = found.iter().zip(expected).map(|(a, b)| f64::from((a - b).abs()));
    Ok(differences.fold(0.0, f64::max))
}
