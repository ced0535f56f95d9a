//! Tags that protect jobs from removal, as the coordinators were started with them.
//!
//! The log has them so that a tag stays in force while its coordinator is down.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Pairs of a coordinator's id and one of its `--keep-tag`. Any one of them protects a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeptTags(BTreeSet<(u64, String)>);

impl KeptTags {
    /// Returns whether no tag protects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the tags of the present `members`: those that each reports, or for `None` those
    /// that it had last.
    #[must_use]
    pub fn updated(&self, members: Vec<(u64, Option<BTreeSet<String>>)>) -> Self {
        let mut pairs = BTreeSet::new();
        for (member, reported) in members {
            match reported {
                Some(tags) => pairs.extend(tags.into_iter().map(|tag| (member, tag))),
                None => pairs.extend(self.0.iter().filter(|pair| pair.0 == member).cloned()),
            }
        }
        Self(pairs)
    }

    /// Adds those of the `earlier` tags that it lacks and that `stays` accepts.
    pub(super) fn with_dropped(mut self, earlier: &Self, stays: impl Fn(&str) -> bool) -> Self {
        let lacks = |tag: &String| self.0.iter().all(|(_, own)| own != tag);
        let dropped = earlier.0.iter().filter(|(_, tag)| lacks(tag) && stays(tag));
        let dropped = Vec::from_iter(dropped.cloned());
        self.0.extend(dropped);
        self
    }

    /// Returns the tags of all coordinators.
    #[must_use]
    pub fn tags(&self) -> BTreeSet<&str> {
        self.0.iter().map(|(_, tag)| tag.as_str()).collect()
    }

    /// Returns one of a job's `tags` that protects it.
    #[must_use]
    pub fn among(&self, tags: &BTreeSet<String>) -> Option<&str> {
        self.0.iter().map(|(_, tag)| tag.as_str()).find(|tag| tags.contains(*tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_holds_until_its_coordinator_drops_it_or_is_removed() {
        let paper = || Some(BTreeSet::from(["paper".to_owned()]));
        let none = || Some(BTreeSet::new());
        let kept = KeptTags::default().updated(vec![(1, paper()), (2, none())]);
        assert_eq!(kept.tags(), BTreeSet::from(["paper"]));
        assert_eq!(kept.updated(vec![(1, None), (2, none())]), kept, "it is only down");
        assert!(kept.updated(vec![(1, none()), (2, None)]).is_empty());
        assert!(kept.updated(vec![(2, none())]).is_empty());
    }
}
