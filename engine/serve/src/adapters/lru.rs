//! Values with sizes, in the order of their last use.

use std::collections::HashMap;

#[derive(Debug)]
pub(super) struct Lru<V> {
    entries: HashMap<String, Entry<V>>,
    uses: u64,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    size: u64,
    last_use: u64,
}

impl<V> Lru<V> {
    pub(super) fn new() -> Self {
        Self { entries: HashMap::new(), uses: 0 }
    }

    /// Returns a value, and counts that as a use.
    pub(super) fn get(&mut self, key: &str) -> Option<&V> {
        let entry = self.entries.get_mut(key)?;
        self.uses += 1;
        entry.last_use = self.uses;
        Some(&entry.value)
    }

    pub(super) fn insert(&mut self, key: String, value: V, size: u64) {
        self.uses += 1;
        self.entries.insert(key, Entry { value, size, last_use: self.uses });
    }

    /// Iterates over the values, each with a number that grows with the time of its last use.
    pub(super) fn uses(&self) -> impl Iterator<Item = (&V, u64)> {
        self.entries.values().map(|entry| (&entry.value, entry.last_use))
    }

    pub(super) fn remove_where(&mut self, is_unwanted: impl Fn(&V) -> bool) -> Vec<V> {
        self.entries.extract_if(|_, it| is_unwanted(&it.value)).map(|(_, it)| it.value).collect()
    }

    /// Removes values until the rest has at most `size`: the least recently used first, and busy
    /// ones last.
    pub(super) fn shrink_to(&mut self, size: u64, is_busy: impl Fn(&V) -> bool) -> Vec<V> {
        let mut total: u64 = self.entries.values().map(|entry| entry.size).sum();
        let mut removed = Vec::new();
        while total > size {
            let next = self.entries.iter().min_by_key(|(_, it)| (is_busy(&it.value), it.last_use));
            let key = next.map(|(key, _)| key.clone());
            let Some(entry) = key.and_then(|key| self.entries.remove(&key)) else { break };
            total -= entry.size;
            removed.push(entry.value);
        }
        removed
    }
}
