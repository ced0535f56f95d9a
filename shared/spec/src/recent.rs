//! Small cache of the latest results of a pure function, for use in `thread_local!`.

use std::cell::RefCell;

/// The `N` results that were used last, each with its key. Keys are only compared, so they may
/// contain real numbers.
#[derive(Debug)]
pub struct Recent<K, V, const N: usize>(RefCell<Vec<(K, V)>>);

impl<K, V: Clone, const N: usize> Recent<K, V, N> {
    /// Returns the result whose key matches. If there is none, keeps and returns that of `compute`.
    pub fn get(&self, matches: impl Fn(&K) -> bool, compute: impl FnOnce() -> (K, V)) -> V {
        let at = self.0.borrow().iter().position(|(key, _)| matches(key));
        let (key, value) = at.map_or_else(compute, |at| self.0.borrow_mut().remove(at));
        let mut recent = self.0.borrow_mut();
        recent.insert(0, (key, value.clone()));
        recent.truncate(N);
        value
    }
}

impl<K, V, const N: usize> Default for Recent<K, V, N> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_result_is_computed_again() {
        let (recent, mut computed) = (Recent::<_, _, 2>::default(), Vec::new());
        for key in [1, 2, 1, 3, 1, 2] {
            let compute = || {
                computed.push(key);
                (key, 10 * key)
            };
            assert_eq!(recent.get(|known| *known == key, compute), 10 * key);
        }
        assert_eq!(computed, [1, 2, 3, 2]);
    }
}
