//! Memory of the base weights, and temporary memory to dequantise them.

use fleetune_shared::recipe::Quantization;

use super::{F32, HALF, TorchRun};

/// Elements per GPTQ scale.
const GPTQ_GROUP: u128 = 128;

impl TorchRun<'_> {
    /// Returns the bytes of the base weights. Embeddings, norms and head of a base quantised by
    /// bitsandbytes are f32 (PEFT's `prepare_model_for_kbit_training`).
    pub(super) fn weights(&self) -> u128 {
        let all = u128::from(self.shape.parameters());
        let linears = u128::from(self.shape.linear_elements());
        let quantised = |packed: u128, rest: u128| packed + rest * all.saturating_sub(linears);
        if !self.recipe.method.makes_adapter() {
            return self.trainable_element_bytes() * all;
        }
        match self.recipe.quantization {
            // Half a byte per element; per group a 16-bit scale and half a byte of zero point.
            _ if self.setting.gptq => quantised(linears / 2 + linears * 5 / 2 / GPTQ_GROUP, HALF),
            Quantization::FourBit(four) => {
                let blocks = linears / 64;
                // One f32 per block. With double quantisation, one byte per block and one f32 per
                // 256 blocks.
                let constants =
                    if four.double { blocks + F32 * blocks / 256 } else { F32 * blocks };
                quantised(linears / 2 + constants, F32)
            }
            // One byte per element and one f32 per row. Rows have about `hidden_size` elements.
            Quantization::EightBit { .. } => {
                quantised(linears + F32 * linears / u128::from(self.shape.hidden_size), F32)
            }
            _ => self.element_bytes() * all,
        }
    }

    /// Returns whether linear layers are quantised.
    pub(super) fn is_quantized(&self) -> bool {
        let bits = matches!(
            self.recipe.quantization,
            Quantization::FourBit(_) | Quantization::EightBit { .. }
        );
        self.recipe.method.makes_adapter() && (bits || self.setting.gptq)
    }

    /// Returns the bytes of weights dequantised for GEMMs. bitsandbytes dequantises one weight at a
    /// time to the compute dtype. The plain path of GPTQ, the only one with gradients, keeps the
    /// dequantised weights of a block for its backward pass. Unpacking its codes needs two int32
    /// and two int16 tensors.
    pub(super) fn dequantized_bytes(&self) -> u128 {
        if !self.is_quantized() {
            return 0;
        }
        let linears = self.shape.linears();
        let largest = linears.iter().map(|linear| linear.elements()).max().unwrap_or(0);
        if self.setting.gptq {
            return HALF * u128::from(self.shape.block_linears()) + 12 * u128::from(largest);
        }
        HALF * u128::from(largest)
    }

    /// Returns the bytes of 16-bit copies that autocast makes of f32 weights. They exist until the
    /// backward pass of their GEMM.
    pub(super) fn casts(&self) -> u128 {
        if self.recipe.method.makes_adapter() || self.trainable_element_bytes() != F32 {
            return 0;
        }
        HALF * u128::from(self.shape.parameters())
    }
}
