//! The sweep or pipeline that a name means: the newest that was submitted under it.
//!
//! A taken name gets a number, so three submissions of `tone` are stored as `tone`, `tone-2` and `tone-3`.
//! `tone` then means the third, and `tone:first` the one without a number.

use fleetune_shared::view_query::{FoundName, GroupKind};
use fleetune_shared::{StageSpec, StageWork};

use super::State;

impl State {
    /// Returns the group that `user` means by a name.
    pub(crate) fn named_group(
        &self,
        kind: GroupKind,
        name: &str,
        user: Option<&str>,
    ) -> Option<FoundName> {
        let all = self.submissions(kind, name, user);
        let Some(newest) = all.first() else {
            let first = name.strip_suffix(FoundName::FIRST)?;
            self.groups(kind).origin(first)?;
            return Some(FoundName { name: first.to_owned(), earlier: None });
        };
        let earlier = all.get(1).map(|it| self.lasting_name(kind, it, user));
        Some(FoundName { name: (*newest).to_owned(), earlier })
    }

    /// Returns the name by which `user` means the group that is `stored` under a name.
    pub(crate) fn lasting_name(&self, kind: GroupKind, stored: &str, user: Option<&str>) -> String {
        FoundName::lasting(stored, self.submissions(kind, stored, user).first().copied())
    }

    /// Returns the name by which every user means the group that is `stored` under a name.
    #[must_use]
    pub fn name_in_command(&self, kind: GroupKind, stored: &str) -> String {
        FoundName::lasting(stored, self.repeats(kind, stored).next())
    }

    /// Iterates over the groups of all users that got a number because their name was taken.
    fn repeats<'a>(&'a self, kind: GroupKind, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.groups(kind).starting_with(format!("{name}-")).filter(move |other| {
            other[name.len() + 1..].parse::<u64>().is_ok() && !self.has_own_name(kind, other)
        })
    }

    /// Returns the groups that were submitted under a name, newest first. They are those of `user`, or
    /// else of the owner of the one without a number, because anybody can submit under any name.
    fn submissions<'a>(
        &'a self,
        kind: GroupKind,
        name: &'a str,
        user: Option<&str>,
    ) -> Vec<&'a str> {
        let index = self.groups(kind);
        let repeats = self.repeats(kind, name);
        let origins = repeats.chain([name]).filter_map(|it| Some((index.origin(it)?, it)));
        let mut all = Vec::from_iter(origins);
        let own = user.filter(|user| all.iter().any(|((owner, _), _)| owner == user));
        let owner = own.or(index.origin(name).map(|(owner, _)| owner)).or(user);
        all.retain(|((other, _), _)| owner.is_none_or(|owner| owner == *other));
        all.sort_by_key(|((_, submitted_ms), name)| (*submitted_ms, name.len(), *name));
        all.into_iter().rev().map(|(_, name)| name).collect()
    }

    /// Returns whether a group is stored under the name that it asked for, as `llama-2` may be.
    fn has_own_name(&self, kind: GroupKind, name: &str) -> bool {
        if kind == GroupKind::Pipeline {
            // Its stages are named after the name that it asked for.
            let first = self.pipeline(name).and_then(|it| it.spec.stages.first());
            return first.is_some_and(|it| title(it) == Some(&*format!("{name}-{}", it.name)));
        }
        let mut stages = self.pipelines_with_sweep(name).flat_map(|it| &it.spec.stages);
        self.sweep(name).is_none_or(|it| it.spec.recipe.name.as_deref() == Some(name))
            || stages.any(|it| title(it) == Some(name))
    }
}

/// Returns the name for which the job or the sweep of a stage asks.
fn title(stage: &StageSpec) -> Option<&str> {
    match &stage.work {
        StageWork::Job { spec } => Some(&spec.name),
        StageWork::Sweep { spec } => Some(&spec.name),
        StageWork::Register { .. } => None,
    }
}
