//! Functions of earlier releases.

use std::ops::Deref;

use crate::Frequencies;

/// Stands for `ModelSpec`, whose crate depends on this one.
pub trait RotaryModel {
    /// Returns the frequencies of layers without a local RoPE.
    fn global_frequencies(&self) -> Frequencies;

    /// Returns the frequencies of layers with a local RoPE, if there are any.
    fn local_frequencies(&self) -> Option<Frequencies>;
}

/// Accepts what coerces to `&ModelSpec`, such as `&Arc<ModelSpec>`.
impl<T: Deref<Target: RotaryModel>> RotaryModel for T {
    fn global_frequencies(&self) -> Frequencies {
        (**self).global_frequencies()
    }

    fn local_frequencies(&self) -> Option<Frequencies> {
        (**self).local_frequencies()
    }
}

#[doc(hidden)]
impl Frequencies {
    pub fn of(spec: &impl RotaryModel) -> Self {
        spec.global_frequencies()
    }

    pub fn local(spec: &impl RotaryModel) -> Option<Self> {
        spec.local_frequencies()
    }
}
