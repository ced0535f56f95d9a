//! Time of an evaluation beside that of training. `init` spaces evaluations by it, and expected durations
//! add it to the steps.

use fleetune_shared::Device;

/// Cost of a token without a backward pass.
const FORWARD_TOKEN: f64 = 0.4;

/// Returns the tokens of training that take as long as forward passes over `tokens` tokens, of which some
/// are generated in so many `decoding_passes`.
///
/// A decoding pass reads all weights for few tokens. For 8B, `bench/reports/gpu-speed.md` gives it the time
/// of 11 to 37 tokens of training, and `bench/reports/serving.md` that of about 2 on a CPU.
#[must_use]
pub fn evaluation_cost(device: Device, tokens: f64, decoding_passes: f64) -> f64 {
    let pass = match device {
        Device::Cpu => 2.0,
        Device::Cuda => 20.0,
    };
    FORWARD_TOKEN * tokens + pass * decoding_passes
}
