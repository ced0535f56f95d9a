//! Merge of two copies of a file. No IO.

use std::collections::{HashMap, VecDeque};

use serde::Deserialize;

use crate::copies::CopiedFile;

/// Fields by which lines are ordered: `at_ms` in logs, `step` in metrics and samples.
#[derive(Default, Deserialize, PartialEq, PartialOrd)]
struct Order {
    at_ms: Option<u64>,
    step: Option<u64>,
}

fn order(json: &[u8]) -> Order {
    serde_json::from_slice(json).unwrap_or_default()
}

/// Returns the content that replaces both copies. It is the leader's unless the follower's has more.
pub(super) fn merge(file: &CopiedFile, leader: &[u8], follower: &[u8]) -> Vec<u8> {
    if file.has_lines() {
        return merge_lines(leader, follower);
    }
    let is_newer = leader.is_empty() || order(follower) > order(leader);
    if is_newer { follower } else { leader }.to_vec()
}

/// Returns the complete lines. Only a crash leaves a partial one.
fn lines(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"))
}

/// Returns the part of a line that two leaders write alike, if an agent has sent it to both.
fn identity(line: &[u8]) -> &[u8] {
    const PLACE: &[u8] = b",\"metrics_bytes\":";
    &line[..line.windows(PLACE.len()).rposition(|it| it == PLACE).unwrap_or(line.len())]
}

/// Inserts the lines that only the follower has among the leader's, by their time or step. Each
/// stays behind the lines that preceded it. Of two lines for one step, the leader's comes last and
/// therefore counts.
fn merge_lines(leader: &[u8], follower: &[u8]) -> Vec<u8> {
    let known: Vec<_> = lines(leader).collect();
    let common = known.iter().zip(lines(follower)).take_while(|(a, b)| *a == b).count();
    let mut places: HashMap<&[u8], VecDeque<usize>> = HashMap::new();
    for (place, line) in known.iter().enumerate().skip(common) {
        places.entry(identity(line)).or_default().push_back(place);
    }
    let (mut merged, mut written, mut next) = (Vec::new(), 0, common);
    for line in lines(follower).skip(common) {
        if let Some(place) = places.get_mut(identity(line)).and_then(VecDeque::pop_front) {
            next = next.max(place + 1);
            continue;
        }
        next += known[next..].iter().take_while(|earlier| order(earlier) < order(line)).count();
        merged.extend(known[written..next].iter().chain([&line]).flat_map(|line| line.iter()));
        written = next;
    }
    merged.extend(known[written..].concat());
    merged
}

#[cfg(test)]
mod tests {
    use fleetune_shared::JobId;

    use super::*;
    use crate::copies::JobFile;

    /// Writes a line for each word, such as `3a` for step 3 of the writer `a`.
    fn steps(words: &str) -> Vec<u8> {
        let line = |word: &str| {
            let (step, writer) = word.split_at(word.len() - 1);
            format!("{{\"step\":{step},\"by\":\"{writer}\"}}\n")
        };
        words.split_whitespace().map(line).collect::<String>().into_bytes()
    }

    #[test]
    fn lines_of_two_leaders_are_merged_in_order_and_once() {
        for (leader, follower, merged) in [
            ("1a 4b 5b", "1a 2a 3a", "1a 2a 3a 4b 5b"),
            ("1a 3a 4b", "1a 2a 3a", "1a 2a 3a 4b"),
            ("1a 2b 3b", "1a 2a", "1a 2a 2b 3b"),
            ("7x 7a", "7a 7b", "7x 7a 7b"),
            ("1a", "1a 1a", "1a 1a"),
            ("", "2a 1a", "2a 1a"),
        ] {
            assert_eq!(merge_lines(&steps(leader), &steps(follower)), steps(merged), "{merged}");
        }
        assert_eq!(merge_lines(b"one\ntw", b"one\ntwo\nthr"), b"one\ntwo\n");
        let resent = |place| format!("{{\"text\":\"a\",\"metrics_bytes\":{place}}}\n").into_bytes();
        assert_eq!(merge_lines(&resent(1), &resent(22)), resent(1));
    }

    #[test]
    fn a_merge_keeps_every_line_and_a_second_one_changes_nothing() {
        for seed in 0..2000u32 {
            let random = *blake3::hash(&seed.to_le_bytes()).as_bytes();
            let copy = |bytes: &[u8]| {
                let word =
                    |byte: &u8| format!("{}{} ", byte % 5, ["a", "b"][usize::from(byte >> 7)]);
                steps(&bytes[1..=usize::from(bytes[0] % 15)].iter().map(word).collect::<String>())
            };
            let (leader, follower) = (copy(&random[..16]), copy(&random[16..]));
            let merged = merge_lines(&leader, &follower);
            for line in lines(&leader).chain(lines(&follower)) {
                let count = |content| lines(content).filter(|it| *it == line).count();
                assert_eq!(count(&merged), count(&leader).max(count(&follower)), "seed {seed}");
            }
            assert_eq!(merge_lines(&merged, &follower), merged, "seed {seed}");
            assert_eq!(merge_lines(&merged, &leader), merged, "seed {seed}");
        }
    }

    #[test]
    fn the_samples_of_the_later_step_win() {
        let file = CopiedFile::Job(JobId(1), JobFile::Samples);
        for (leader, follower, kept) in [("2a", "3b", "3b"), ("3a", "3b", "3a"), ("", "1b", "1b")] {
            assert_eq!(merge(&file, &steps(leader), &steps(follower)), steps(kept));
        }
        assert_eq!(merge(&file, b"\0\0", &steps("1b")), steps("1b"));
    }
}
