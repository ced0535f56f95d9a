//! Benchmarks of the backend operations with the shapes of SmolLM2-135M, compared with the peak
//! performance of the machine.
//!
//! ```sh
//! cargo bench --workspace --bench ops                # all of them
//! cargo bench --workspace --bench ops -- products    # some of them
//! ```
//!
//! The benchmarks use only the trait `Backend`: a backend that is added to [`backends`] is measured
//! together with the others. The items of divan are floating-point operations. A second table with
//! percentages follows the one of divan.

mod attention;
mod ceiling;
mod decoding;
mod head;
mod optimizer;
mod products;
mod rowwise;
mod score;

use std::fmt::{self, Display};
use std::sync::LazyLock;

use fleetune_compute::ops::{Backend, Bf16Cpu, F32Cpu};
use fleetune_compute::tensor::Tensor;

/// Tokens of a micro-batch: four rows of 512.
const TOKENS: usize = 2048;
/// Hidden size of SmolLM2-135M.
const HIDDEN: usize = 576;
/// Width of its MLP.
const INTERMEDIATE: usize = 1536;
/// Bytes of an f32.
const F32: usize = 4;

/// A backend with its name.
#[derive(Clone, Copy)]
struct Named {
    name: &'static str,
    ops: &'static dyn Backend,
}

impl Named {
    /// Returns values from −1 to 1 in the dtype of this backend's activations.
    fn activation(&self, shape: &[usize]) -> Tensor {
        self.ops.as_activation(&random(shape)).expect("memory for a tensor")
    }

    /// Returns the size in bytes of one element of an activation.
    fn number(&self) -> usize {
        self.ops.activations().size_in_bytes()
    }
}

impl Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

static BF16_CPU: LazyLock<Bf16Cpu> = LazyLock::new(Bf16Cpu::default);

/// Returns all backends that run on the CPU.
fn backends() -> [Named; 2] {
    [Named { name: "f32", ops: &F32Cpu }, Named { name: "bf16", ops: &*BF16_CPU }]
}

/// A benchmark case: a backend and a shape.
struct Case<S> {
    backend: Named,
    shape: S,
}

impl<S: Display> Display for Case<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.backend, self.shape)
    }
}

/// Returns every combination of backend and shape.
fn cases<S: Copy>(shapes: &[S]) -> Vec<Case<S>> {
    let mut cases = Vec::new();
    for shape in shapes {
        cases.extend(backends().into_iter().map(|backend| Case { backend, shape: *shape }));
    }
    cases
}

/// Returns values from −1 to 1.
fn random(shape: &[usize]) -> Tensor {
    let random = candle_core::Tensor::rand(-1f32, 1f32, shape, &candle_core::Device::Cpu);
    random.expect("memory for a tensor").into()
}

fn main() -> std::io::Result<()> {
    let ceiling = ceiling::Ceiling::measure();
    divan::Divan::default().sample_count(20).config_with_args().main();
    score::print(ceiling)
}
