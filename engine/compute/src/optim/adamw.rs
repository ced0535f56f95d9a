//! AdamW (arXiv 1711.05101) with the same operations as `torch.optim.AdamW`
//! (`_single_tensor_adam`).

use super::step::{Rule, Step};

/// The constants of a step, in f32 where torch multiplies in f32.
#[derive(Clone, Copy, Debug)]
pub struct AdamW {
    /// Factor applied to gradients first (clipping).
    grad_factor: f32,
    /// `1 − lr · weight_decay`; 1 without weight decay.
    decay: f32,
    /// `1 − beta1`.
    lerp: f32,
    beta2: f32,
    /// `1 − beta2`.
    square: f32,
    /// `√(1 − beta2ᵗ)`.
    correction: f32,
    epsilon: f32,
    /// `lr / (1 − beta1ᵗ)`.
    size: f32,
}

impl AdamW {
    pub fn new(settings: fleetune_basics::AdamW, step: &Step) -> Self {
        let fleetune_basics::AdamW { beta1, beta2, epsilon, .. } = settings;
        let t = step.number as f64;
        Self {
            grad_factor: step.grad_factor as f32,
            decay: (1.0 - step.learning_rate * step.weight_decay) as f32,
            lerp: (1.0 - beta1) as f32,
            beta2: beta2 as f32,
            square: (1.0 - beta2) as f32,
            correction: (1.0 - beta2.powf(t)).sqrt() as f32,
            epsilon: epsilon as f32,
            size: (step.learning_rate / (1.0 - beta1.powf(t))) as f32,
        }
    }
}

impl AdamW {
    /// Returns the constants in the order of `kernels/optimizer.cu`.
    pub(super) fn constants(&self) -> [f32; 8] {
        let Self { grad_factor, decay, lerp, beta2, square, correction, epsilon, size } = *self;
        [grad_factor, decay, lerp, beta2, square, correction, epsilon, size]
    }
}

impl Rule<2> for AdamW {
    #[inline(always)]
    fn apply(self, value: f32, grad: f32, [m, v]: [f32; 2]) -> (f32, [f32; 2]) {
        let grad = grad * self.grad_factor;
        let m = m + (grad - m) * self.lerp;
        let v = v * self.beta2 + grad * grad * self.square;
        let denominator = v.sqrt() / self.correction + self.epsilon;
        (value * self.decay - self.size * (m / denominator), [m, v])
    }
}
