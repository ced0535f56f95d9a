//! Decides how long each tensor of a graph lives.

use super::{Fate, Graph, ValueId};

impl Graph {
    /// Sets [`Value::last_use`](super::Value::last_use) and [`Value::fate`](super::Value::fate).
    pub(super) fn plan_lifetimes(&mut self) {
        let output = self.output();
        let Self { nodes, values, .. } = self;
        let mut needed = vec![false; values.len()];
        for (index, node) in nodes.iter().enumerate().rev() {
            let outputs_needed = node.outputs.iter().any(|it| needed[it.0]);
            let read = if node.op.expands() && outputs_needed {
                1
            } else {
                node.op.inputs_read_backward()
            };
            let own = node.outputs.iter().filter(|_| node.op.reads_output_backward());
            node.inputs.iter().take(read).chain(own).for_each(|it| needed[it.0] = true);
            for input in &node.inputs {
                let value = &mut values[input.0];
                value.last_use = value.last_use.max(index);
                if value.producer.is_none_or(|producer| nodes[producer].block < node.block) {
                    value.fate = Fate::Boundary;
                }
            }
        }
        values[output.0].last_use = nodes.len();
        for node in nodes.iter() {
            let available = |input: &ValueId| values[input.0].fate != Fate::Freed;
            let recomputed = node.op.is_cheap() && node.inputs.iter().all(available);
            for output in &node.outputs {
                let fate = &mut values[output.0].fate;
                *fate = match *fate {
                    Fate::Boundary => Fate::Boundary,
                    _ if recomputed => Fate::Recomputed,
                    _ if needed[output.0] => Fate::Kept,
                    _ => Fate::Freed,
                };
            }
        }
    }
}
