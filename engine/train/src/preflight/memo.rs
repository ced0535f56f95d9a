//! Latest results of a check.

use std::collections::VecDeque;
use std::fmt::Debug;

use crate::Result;

/// Up to `N` values, of which the least recently used is forgotten first.
pub(super) struct Memo<V, const N: usize>(VecDeque<(String, V)>);

impl<V, const N: usize> Default for Memo<V, N> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<V: Clone, const N: usize> Memo<V, N> {
    /// Returns the value for `key`, which has all that `compute` depends on. Errors are not kept.
    pub(super) fn get(
        &mut self,
        key: impl Debug,
        compute: impl FnOnce() -> Result<V>,
    ) -> Result<V> {
        let key = format!("{key:?}");
        let known = self.0.iter().position(|(other, _)| *other == key);
        let value = known.and_then(|at| self.0.remove(at)).map_or_else(compute, |it| Ok(it.1))?;
        self.0.push_front((key, value.clone()));
        self.0.truncate(N);
        Ok(value)
    }
}
