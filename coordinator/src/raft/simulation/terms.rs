//! Tree of all terms, as an observer of the whole network sees it. It tells whether a history has
//! forked, without the members' own lineages.

use std::collections::BTreeMap;

use raft::prelude::{Message, MessageType};

#[derive(Default)]
pub(super) struct Terms {
    /// Process that has led each term.
    processes: BTreeMap<u64, u64>,
    /// Index and term of the entry before each term's first.
    parents: BTreeMap<u64, (u64, u64)>,
    /// Highest commit index of each term's leader.
    commits: BTreeMap<u64, u64>,
    pub(super) has_rivals: bool,
}

impl Terms {
    pub(super) fn observe(&mut self, process: u64, message: &Message) {
        if message.msg_type != MessageType::MsgAppend {
            return;
        }
        let term = message.term;
        self.has_rivals |= *self.processes.entry(term).or_insert(process) != process;
        if message.log_term < term && message.entries.first().is_some_and(|it| it.term == term) {
            self.parents.insert(term, (message.index, message.log_term));
        }
        self.commit(term, message.commit);
    }

    pub(super) fn commit(&mut self, term: u64, index: u64) {
        let commit = self.commits.entry(term).or_default();
        *commit = index.max(*commit);
    }

    /// Returns the term of an entry in the log of the leader of `term`.
    fn term_at(&self, term: u64, index: u64) -> u64 {
        match self.parents.get(&term) {
            Some(&(last, parent)) if index <= last => self.term_at(parent, index),
            _ => term,
        }
    }

    /// Returns whether a term had two leaders, or a leader lacks what an earlier one has committed.
    pub(super) fn have_forked(&self) -> bool {
        let is_lost = |(&term, &index): (&u64, &u64)| {
            let mut later = self.parents.range(term + 1..);
            let is_own = self.parents.get(&term).is_some_and(|(last, _)| index > *last);
            is_own && later.any(|(later, _)| self.term_at(*later, index) != term)
        };
        self.has_rivals || self.commits.iter().any(is_lost)
    }
}
