//! The form that the kernels compute the delta rule and state spaces in.
//!
//! Each head has a state `S` (`[key_dim, value_dim]`), and a token computes
//! `S ← a · S`, `S ← S + β · k · eᵀ`, `y = Sᵀq + D · v`:
//!
//! | | `q`, `k`, `v` | `β` | `e` | `D` |
//! |---|---|---|---|---|
//! | delta rule | `q` and `k` after their norms | `σ(b)` | `v − Sᵀk` | 0 |
//! | state space | `C`, `B`, `x` | `Δ` | `v` | a parameter |

use std::ops::Range;

use fleetune_basics::Recurrence;

use crate::ops::cpu_decode::team::parts;

/// The sizes of the heads, and their place in the first input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heads {
    /// Whether this is the delta rule.
    pub(crate) delta: bool,
    pub(crate) count: usize,
    /// Consecutive heads that have the same `q` and `k`.
    pub(crate) per_group: usize,
    pub(crate) key_dim: usize,
    pub(crate) value_dim: usize,
    /// First columns of `q`, `k` and `v`.
    pub(crate) starts: [usize; 3],
    /// Smallest and largest result of the softplus.
    pub(crate) step_limits: [f32; 2],
}

impl Heads {
    /// Returns the heads of a valid recurrence, or `None` for a convolution.
    pub(crate) fn of(kind: Recurrence) -> Option<Self> {
        match kind {
            Recurrence::Convolution { .. } => None,
            Recurrence::DeltaRule { key_heads, value_heads, key_dim, value_dim } => Some(Self {
                delta: true,
                count: value_heads,
                per_group: value_heads / key_heads,
                key_dim,
                value_dim,
                starts: [0, key_heads * key_dim, 2 * key_heads * key_dim],
                step_limits: [0.0, f32::INFINITY],
            }),
            Recurrence::StateSpace { heads, head_dim, groups, state_dim, step_limits } => {
                Some(Self {
                    delta: false,
                    count: heads,
                    per_group: heads / groups,
                    key_dim: state_dim,
                    value_dim: head_dim,
                    starts: [heads * head_dim + groups * state_dim, heads * head_dim, 0],
                    step_limits: step_limits.map(|limit| limit as f32),
                })
            }
        }
    }

    /// Returns the first columns of a head's `q`, `k` and `v`.
    pub(crate) fn columns(&self, head: usize) -> [usize; 3] {
        let ([q, k, v], group) = (self.starts, head / self.per_group * self.key_dim);
        [q + group, k + group, v + head * self.value_dim]
    }

    /// Divides each group into parts of at most `size` heads.
    pub(crate) fn parts(&self, size: usize) -> Vec<Range<usize>> {
        parts(0..self.count, self.per_group).flat_map(|group| parts(group, size)).collect()
    }
}
