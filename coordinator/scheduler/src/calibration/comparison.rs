//! Relative speeds of cards from times for equal work, by weighted least squares on
//! `ln(time) = ln(cost of the work) − ln(speed of the card)`.

use std::collections::BTreeMap;

/// Rounds of alternating means. They start from speeds that fit a spanning tree.
const ROUNDS: usize = 16;

/// Time of a card for some work.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) card: usize,
    pub(super) ln_time: f64,
    /// Above 0.
    pub(super) weight: f64,
}

/// Speeds of cards, which are comparable only within a group.
pub(super) struct Comparison {
    /// Logarithm of each card's speed.
    pub(super) ln_speeds: Vec<f64>,
    /// Cards that a chain of equal work connects, in the order of their first cards.
    pub(super) groups: Vec<Vec<usize>>,
}

impl Comparison {
    /// Compares the cards `0..cards`. Each item of `works` has the times for one work.
    pub(super) fn of(cards: usize, mut works: Vec<Vec<Observation>>) -> Self {
        works.retain(|times| times.iter().any(|time| time.card != times[0].card));
        let mut by_card: Vec<Vec<(usize, Observation)>> = vec![Vec::new(); cards];
        for (work, times) in works.iter().enumerate() {
            for time in times {
                by_card[time.card].push((work, *time));
            }
        }
        let mut found = Self::along_tree(&works, &by_card);
        for _ in 0..ROUNDS {
            let cost =
                |time: &Observation| (time.ln_time + found.ln_speeds[time.card], time.weight);
            let costs: Vec<f64> =
                works.iter().map(|times| mean(times.iter().map(cost)).unwrap_or(0.0)).collect();
            for (speed, times) in found.ln_speeds.iter_mut().zip(&by_card) {
                let shown =
                    times.iter().map(|(work, time)| (costs[*work] - time.ln_time, time.weight));
                *speed = mean(shown).unwrap_or(0.0);
            }
        }
        found
    }

    /// Finds the groups, and takes each card's speed from the first work that reaches it.
    fn along_tree(works: &[Vec<Observation>], by_card: &[Vec<(usize, Observation)>]) -> Self {
        let mut found = Self { ln_speeds: vec![0.0; by_card.len()], groups: Vec::new() };
        let (mut has_card, mut has_work) = (vec![false; by_card.len()], vec![false; works.len()]);
        let is_new = |has: &mut [bool], at: usize| !std::mem::replace(&mut has[at], true);
        for first in 0..by_card.len() {
            if !is_new(&mut has_card, first) {
                continue;
            }
            let (mut group, mut next) = (vec![first], 0);
            while let Some(card) = group.get(next).copied() {
                next += 1;
                for (work, own) in by_card[card].iter().filter(|it| is_new(&mut has_work, it.0)) {
                    let cost = own.ln_time + found.ln_speeds[card];
                    for time in works[*work].iter().filter(|it| is_new(&mut has_card, it.card)) {
                        found.ln_speeds[time.card] = cost - time.ln_time;
                        group.push(time.card);
                    }
                }
            }
            found.groups.push(group);
        }
        found
    }
}

/// Returns the mean of values with their weights, unless there is none.
pub(super) fn mean(values: impl Iterator<Item = (f64, f64)>) -> Option<f64> {
    let (mut sum, mut weights) = (0.0, 0.0);
    for (value, weight) in values {
        sum += value * weight;
        weights += weight;
    }
    (weights > 0.0).then(|| sum / weights)
}

/// Returns the values of each key, in their order.
pub(super) fn by_key<K: Ord, V>(items: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut map: BTreeMap<K, Vec<V>> = BTreeMap::new();
    for (key, value) in items {
        map.entry(key).or_default().push(value);
    }
    map
}
