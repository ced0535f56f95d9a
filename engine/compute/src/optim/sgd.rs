//! Stochastic gradient descent with optional momentum, as in `torch.optim.SGD` with its defaults:
//! weight decay is part of the gradient, the first momentum is the first gradient, and there is no
//! dampening.

use super::step::{Rule, Step};

/// The constants of a step.
#[derive(Clone, Copy, Debug)]
pub struct Sgd {
    grad_factor: f32,
    weight_decay: f32,
    learning_rate: f32,
    momentum: f32,
}

impl Sgd {
    pub fn new(momentum: f64, step: &Step) -> Self {
        Self {
            grad_factor: step.grad_factor as f32,
            weight_decay: step.weight_decay as f32,
            learning_rate: step.learning_rate as f32,
            momentum: momentum as f32,
        }
    }

    fn grad(self, value: f32, grad: f32) -> f32 {
        grad * self.grad_factor + value * self.weight_decay
    }
}

impl Sgd {
    /// Returns the constants in the order of `kernels/optimizer.cu`.
    pub(super) fn constants(&self) -> [f32; 4] {
        [self.grad_factor, self.weight_decay, self.learning_rate, self.momentum]
    }
}

impl Rule<0> for Sgd {
    #[inline(always)]
    fn apply(self, value: f32, grad: f32, []: [f32; 0]) -> (f32, [f32; 0]) {
        (value - self.learning_rate * self.grad(value, grad), [])
    }
}

impl Rule<1> for Sgd {
    #[inline(always)]
    fn apply(self, value: f32, grad: f32, [m]: [f32; 1]) -> (f32, [f32; 1]) {
        let m = m * self.momentum + self.grad(value, grad);
        (value - self.learning_rate * m, [m])
    }
}
