//! Decides how long each tensor of a graph lives.

use super::view::GraphRef;
use super::{Fate, Value, ValueId};

impl GraphRef<'_> {
    /// Returns the values with their [`Value::last_use`] and [`Value::fate`].
    pub(crate) fn plan_lifetimes(self) -> Vec<Value> {
        let mut values = self.values.to_vec();
        let mut needed = vec![false; values.len()];
        for (index, node) in self.nodes().enumerate().rev() {
            let outputs_needed = node.outputs().iter().any(|it| needed[it.0]);
            let read =
                if node.expands() && outputs_needed { 1 } else { node.inputs_read_backward() };
            let own = node.outputs().iter().filter(|_| node.reads_output_backward());
            node.inputs().iter().take(read).chain(own).for_each(|it| needed[it.0] = true);
            for input in node.inputs() {
                let value = &mut values[input.0];
                value.last_use = value.last_use.max(index);
                if value.producer.is_none_or(|it| self.node(it).block() < node.block()) {
                    value.fate = Fate::Boundary;
                }
            }
        }
        for output in self.outputs() {
            values[output.0].last_use = self.node_count();
        }
        for node in self.nodes() {
            let available = |input: &ValueId| values[input.0].fate != Fate::Freed;
            let recomputed = node.is_cheap() && node.inputs().iter().all(available);
            for output in node.outputs() {
                let fate = &mut values[output.0].fate;
                *fate = match *fate {
                    Fate::Boundary => Fate::Boundary,
                    _ if recomputed => Fate::Recomputed,
                    _ if needed[output.0] => Fate::Kept,
                    _ => Fate::Freed,
                };
            }
        }
        values
    }
}
