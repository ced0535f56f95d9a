//! Lists of sweeps and pipelines by user, for which the coordinator has no filter.

use fleetune_shared::view_query::{GroupFilter, GroupPage};

use super::listing::keep_first;

/// Selection of the newest sweeps or pipelines.
pub(crate) struct GroupQuery {
    pub(crate) user: Option<String>,
    pub(crate) limit: Option<u32>,
}

impl GroupQuery {
    /// Returns the filter for the coordinator, whose reply then needs [`Self::apply`].
    pub(crate) fn request(&self) -> GroupFilter {
        GroupFilter { limit: self.limit.filter(|_| self.user.is_none()), ..GroupFilter::default() }
    }

    /// Keeps the user's newest groups.
    pub(crate) fn apply<T>(&self, page: &mut GroupPage<T>, user_of: impl Fn(&T) -> &str) {
        let Some(user) = self.user.as_deref() else { return };
        page.total = keep_first(&mut page.groups, self.limit, |group| user_of(group) == user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_counts_only_the_groups_of_the_user() {
        let query = GroupQuery { user: Some("ann".into()), limit: Some(1) };
        assert_eq!(query.request().limit, None);
        let groups = vec![("bob", 3), ("ann", 2), ("ann", 1)];
        let mut page = GroupPage { groups, total: 3, next: None };
        query.apply(&mut page, |group| group.0);
        assert_eq!((page.groups, page.total), (vec![("ann", 2)], 2));
    }
}
