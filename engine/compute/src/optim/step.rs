//! One optimizer step for one tensor: its parameters and its update rule.

/// Parameters of a step that every optimizer needs.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// Step number, counted from 1.
    pub number: u64,
    /// Learning rate of this tensor.
    pub learning_rate: f64,
    /// Weight decay of this tensor; 0 if it has none.
    pub weight_decay: f64,
    /// Factor applied to gradients first (clipping).
    pub grad_factor: f64,
}

/// One step of an optimizer with `N` moments, with its constants already computed.
pub trait Rule<const N: usize>: Copy + Send + Sync {
    /// Computes the new value and the new moments from a value, its gradient and its moments.
    fn apply(self, value: f32, grad: f32, moments: [f32; N]) -> (f32, [f32; N]);
}
