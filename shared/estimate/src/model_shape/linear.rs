//! Linear layers of a block, and their names in different libraries.

use super::SizingSpec;

/// Role of a linear layer in a block, independent of the architecture's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// Query projection.
    Query,
    /// Key projection.
    Key,
    /// Value projection.
    Value,
    /// Fused query, key and value projection.
    QueryKeyValue,
    /// Output projection of attention.
    Output,
    /// Gate projection of the MLP.
    Gate,
    /// Up projection of the MLP.
    Up,
    /// Fused gate and up projection.
    GateUp,
    /// Down projection of the MLP.
    Down,
    /// Any other layer, which is found by its name only.
    Other,
}

/// Linear layer with a weight of `out × inp` elements, `count` times in each of `blocks` blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Linear {
    pub(crate) slot: Slot,
    /// Output features.
    pub(crate) out: u64,
    /// Input features.
    pub(crate) inp: u64,
    /// Number of copies: one for each expert.
    pub(crate) count: u64,
    pub(crate) blocks: u64,
}

impl Linear {
    /// Returns the elements of one weight.
    #[must_use]
    pub(crate) fn elements(&self) -> u64 {
        self.out * self.inp
    }

    /// Returns the number of such weights in the model.
    #[must_use]
    pub(crate) fn copies(&self) -> u64 {
        self.count * self.blocks
    }
}

impl SizingSpec {
    /// Returns the different linear layers. Without a table of modules, fused projections are listed as
    /// separate layers.
    #[must_use]
    pub(crate) fn linears(&self) -> Vec<Linear> {
        if let Some(counted) = &self.counted {
            return counted.linears.iter().map(|(_, linear)| *linear).collect();
        }
        let mut slots =
            vec![Slot::Query, Slot::Key, Slot::Value, Slot::Output, Slot::Up, Slot::Down];
        if self.gated {
            slots.push(Slot::Gate);
        }
        slots.into_iter().map(|slot| self.linear(slot)).collect()
    }

    /// Returns the linear layers that PEFT's `all-linear` finds.
    #[must_use]
    pub(crate) fn all_linear(&self) -> Vec<Linear> {
        if self.counted.is_some() {
            return self.linears();
        }
        let mut slots = match self.fused_qkv {
            true => vec![Slot::QueryKeyValue],
            false => vec![Slot::Query, Slot::Key, Slot::Value],
        };
        slots.push(Slot::Output);
        slots.extend(match (self.gated, self.fused_gate_up) {
            (false, _) => vec![Slot::Up],
            (true, true) => vec![Slot::GateUp],
            (true, false) => vec![Slot::Gate, Slot::Up],
        });
        slots.push(Slot::Down);
        slots.into_iter().map(|slot| self.linear(slot)).collect()
    }

    /// Returns the linear layers that the last part of `name` selects: those that have this name, else
    /// those in the role that it has in other architectures.
    #[must_use]
    pub(crate) fn named(&self, name: &str) -> Vec<Linear> {
        let last = name.rsplit('.').next().unwrap_or(name);
        let slots = slots_of(last, &self.model_type);
        let counted = |accepts: &dyn Fn(&str, Slot) -> bool| -> Vec<Linear> {
            let all = self.counted.iter().flat_map(|it| &it.linears);
            all.filter(|(name, it)| accepts(name, it.slot)).map(|(_, it)| *it).collect()
        };
        let choices = [counted(&|name, _| name == last), counted(&|_, slot| slots.contains(&slot))];
        let found = choices.into_iter().find(|layers| !layers.is_empty());
        found.unwrap_or_else(|| slots.iter().map(|slot| self.linear(*slot)).collect())
    }

    /// Returns the dimensions of a linear layer.
    #[must_use]
    fn linear(&self, slot: Slot) -> Linear {
        let (h, f) = (self.hidden_size, self.intermediate_size);
        let (q, kv) = (self.query_width(), self.key_value_width());
        let (out, inp) = match slot {
            Slot::Query => (q, h),
            Slot::Key | Slot::Value => (kv, h),
            Slot::QueryKeyValue => (q + 2 * kv, h),
            Slot::Output => (h, q),
            Slot::Gate | Slot::Up => (f, h),
            Slot::GateUp => (2 * f, h),
            Slot::Down => (h, f),
            Slot::Other => (h, h),
        };
        let count = match slot {
            Slot::Gate | Slot::Up | Slot::GateUp | Slot::Down => self.experts,
            _ => 1,
        };
        Linear { slot, out, inp, count, blocks: self.num_hidden_layers }
    }
}

/// Returns the layers that a module name refers to in an architecture: `c_proj`, for example, is
/// two layers. Empty for an unknown name.
#[must_use]
pub(crate) fn slots_of(name: &str, model_type: &str) -> Vec<Slot> {
    use Slot::{Down, Gate, GateUp, Key, Output, Query, QueryKeyValue, Up, Value};
    match name {
        "q_proj" | "q" | "wq" | "query" => vec![Query],
        "k_proj" | "k" | "wk" | "key" => vec![Key],
        "v_proj" | "v" | "wv" | "value" => vec![Value],
        "qkv_proj" | "qkv" | "c_attn" | "query_key_value" | "Wqkv" | "W_pack" => {
            vec![QueryKeyValue]
        }
        "o_proj" | "o" | "wo" | "dense" | "out_proj" => vec![Output],
        "c_proj" => vec![Output, Down],
        // The first Qwen names its up projection `w1` and its gate `w2`.
        "w1" if model_type == "qwen" => vec![Up],
        "w2" if model_type == "qwen" => vec![Gate],
        "gate_proj" | "gate" | "w1" => vec![Gate],
        "up_proj" | "up" | "w3" | "fc1" | "fc_in" | "dense_h_to_4h" | "c_fc" => vec![Up],
        "gate_up_proj" => vec![GateUp],
        "down_proj" | "down" | "w2" | "fc2" | "fc_out" | "dense_4h_to_h" => vec![Down],
        _ => Vec::new(),
    }
}
