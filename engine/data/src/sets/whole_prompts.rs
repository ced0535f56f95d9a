//! Draw of whole prompts, which keeps all rows of a prompt on one side of a split.

use std::collections::{HashMap, HashSet};

use super::mixture::draw;
use crate::encoding::prompt_id::PromptId;

/// Draws whole prompts with about `wanted` rows, and returns for each row whether it is taken. It
/// never takes all prompts, and none with `size_limit` rows or more.
///
/// `prompts` and `classes` have one value for each row, and `wanted` is below their number. A prompt
/// has the class of its first row.
pub(super) fn draw_prompts(
    prompts: &[PromptId],
    classes: Option<&[usize]>,
    wanted: usize,
    size_limit: usize,
    seed: u64,
) -> Vec<bool> {
    let mut groups: HashMap<PromptId, usize> = HashMap::new();
    let mut sizes: Vec<usize> = Vec::new();
    let mut group_classes: Vec<usize> = Vec::new();
    for (row, prompt) in prompts.iter().enumerate() {
        let group = *groups.entry(*prompt).or_insert(sizes.len());
        if group == sizes.len() {
            sizes.push(0);
            group_classes.push(classes.map_or(0, |classes| classes[row]));
        }
        sizes[group] += 1;
    }
    if sizes.len() < 2 || wanted == 0 {
        return vec![false; prompts.len()];
    }
    let mut order = draw(sizes.len(), sizes.len(), classes.map(|_| (&group_classes[..], 1)), seed);
    order.retain(|group| sizes[*group] < size_limit);
    let chosen = choose(&order, &sizes, &group_classes, wanted);
    prompts.iter().map(|prompt| chosen[groups[prompt]]).collect()
}

/// Takes each group in `order` that still fits into `wanted` rows, and then the smallest other one if
/// that comes nearer. Returns for each of two or more groups whether it is taken, which is never all.
fn choose(order: &[usize], sizes: &[usize], classes: &[usize], wanted: usize) -> Vec<bool> {
    let mut left = vec![0_usize; classes.iter().max().map_or(0, |last| last + 1)];
    classes.iter().for_each(|class| left[*class] += 1);
    let mut chosen = vec![false; sizes.len()];
    let mut missing = wanted;
    let mut has_skipped = false;
    for &group in order {
        // A class does not lose its last prompt only to fill a gap.
        if sizes[group] > missing || (has_skipped && left[classes[group]] == 1) {
            has_skipped = true;
            continue;
        }
        chosen[group] = true;
        missing -= sizes[group];
        left[classes[group]] -= 1;
    }
    let is_last = |group: usize| left[classes[group]] == 1;
    let others = order.iter().copied().filter(|group| !chosen[*group]);
    let smallest = others.min_by_key(|group| (is_last(*group), sizes[*group]));
    if let Some(group) = smallest
        && (missing == wanted || (!is_last(group) && sizes[group] < 2 * missing))
    {
        chosen[group] = true;
    }
    chosen
}

/// Returns whether some prompt has rows on both sides. A row is its prompt, and whether it is taken.
pub(super) fn divides_a_prompt<'a>(
    mut rows: impl Iterator<Item = (&'a PromptId, &'a bool)> + Clone,
) -> bool {
    let held: HashSet<_> = rows.clone().filter(|(_, taken)| **taken).map(|(it, _)| it).collect();
    rows.any(|(prompt, taken)| !taken && held.contains(prompt))
}
