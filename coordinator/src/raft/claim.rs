//! Description of its sender's log in each message, and the rule that finds a fork between two.

use raft::prelude::Message;

use super::lineage::{Lineage, Run};

/// Field of a raft message with the claim. Raft ignores it.
const FIELD: u32 = 1000;

/// State of a member at one moment. A late message is therefore as good as a new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    /// No entry up to `commit` was committed in a later term.
    pub(super) term: u64,
    pub(super) commit: u64,
    pub(super) lineage: Lineage,
}

impl Claim {
    pub(super) fn attach(&self, message: &mut Message) {
        let runs = self.lineage.runs.iter().flat_map(|run| [run.first, run.term, run.tag]);
        for number in [self.term, self.commit, self.lineage.last].into_iter().chain(runs) {
            message.unknown_fields.add_varint(FIELD, number);
        }
    }

    /// Reads the claim of a message; `None` if it has none.
    pub(super) fn of(message: &Message) -> Option<Self> {
        let numbers = &message.unknown_fields.get(FIELD)?.varint;
        let (&[term, commit, last], runs) = numbers.as_chunks::<3>().0.split_first()?;
        let runs = runs.iter().map(|&[first, term, tag]| Run { first, term, tag }).collect();
        Some(Self { term, commit, lineage: Lineage { runs, last } })
    }

    /// Returns the first differing entry, if the logs differ in a way that raft rules out.
    pub(super) fn fork_with(&self, other: &Self) -> Option<u64> {
        let index = self.lineage.first_difference(&other.lineage)?;
        // A log is the start of that of its last entry's leader, who had all that was committed.
        let lacks = |log: &Self, holder: &Self| {
            index <= holder.commit
                && (index <= log.commit || log.lineage.last_term() >= holder.term)
        };
        let has_rivals = self.lineage.pairs(&other.lineage).any(|(_, a, b)| a.is_rival_of(b));
        (has_rivals || lacks(self, other) || lacks(other, self)).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;

    use super::*;

    /// Returns a log of nine entries. Those from 5 on have this term and tag.
    fn claim(current: u64, commit: u64, (term, tag): (u64, u64)) -> Claim {
        let runs = vec![Run { first: 1, term: 1, tag: 0 }, Run { first: 5, term, tag }];
        Claim { term: current, commit, lineage: Lineage { runs, last: 9 } }
    }

    #[test]
    fn only_a_difference_that_raft_rules_out_is_a_fork() {
        for (case, a, b, fork) in [
            ("both committed", claim(9, 5, (2, 1)), claim(9, 5, (3, 2)), Some(5)),
            ("a later leader lacks it", claim(2, 5, (2, 1)), claim(3, 4, (3, 2)), Some(5)),
            ("two leaders of a term", claim(2, 4, (2, 1)), claim(2, 4, (2, 2)), Some(5)),
            ("an uncommitted end", claim(2, 4, (2, 1)), claim(3, 9, (3, 2)), None),
            ("committed after that leader", claim(4, 5, (2, 1)), claim(3, 4, (3, 2)), None),
            ("an unknown tag", claim(2, 9, (2, 0)), claim(2, 9, (2, 2)), None),
        ] {
            assert_eq!((a.fork_with(&b), b.fork_with(&a)), (fork, fork), "{case}");
        }
    }

    #[test]
    fn a_claim_travels_in_an_encoded_message() {
        let (claim, mut message) = (claim(3, 7, (2, u64::MAX)), Message::default());
        assert_eq!(Claim::of(&message), None);
        claim.attach(&mut message);
        let decoded = Message::parse_from_bytes(&message.write_to_bytes().unwrap()).unwrap();
        assert_eq!(Claim::of(&decoded), Some(claim));
    }
}
