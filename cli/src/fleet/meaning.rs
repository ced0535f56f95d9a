//! Meanings of a name, and the note for a name that has several. Nothing here asks or prints.

use fleetune_shared::view_query::{FoundName, GroupKind};
use fleetune_shared::{JobId, JobRef};

/// Facts about one thing that a name stands for.
#[derive(Clone, Debug)]
pub(super) enum Meaning {
    /// The caller's newest job of a name, with the one before it.
    Named { job: JobId, earlier: Option<JobId>, submitted_ms: u64 },
    /// The last job, with the best trial of its sweep.
    Last { job: JobId, best: Option<JobId> },
    /// A sweep. It has an `owner` only if that is another user.
    Sweep { found: FoundName, best: Option<JobId>, owner: Option<String>, submitted_ms: u64 },
}

/// Part of a meaning that a command takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// The newest job of a name, or the best trial of a sweep.
    One,
    /// All jobs or trials, for a comparison.
    Compared,
}

impl Meaning {
    /// Returns the job of [`Extent::One`]; `None` for a sweep without a known best trial.
    pub(super) fn job(&self) -> Option<JobId> {
        match self {
            Self::Named { job, .. } | Self::Last { job, .. } => Some(*job),
            Self::Sweep { best, .. } => *best,
        }
    }

    fn submitted_ms(&self) -> Option<u64> {
        match self {
            Self::Named { submitted_ms, .. } | Self::Sweep { submitted_ms, .. } => {
                Some(*submitted_ms)
            }
            Self::Last { .. } => None,
        }
    }

    fn describe(&self, extent: Extent) -> String {
        match self {
            Self::Named { earlier: Some(_), .. } if extent == Extent::Compared => {
                "all your jobs of that name".to_owned()
            }
            Self::Named { job, .. } | Self::Last { job, .. } => format!("job {job}"),
            Self::Sweep { found, best, owner, .. } => {
                let owner = owner.as_ref().map(|it| format!(" of `{it}`")).unwrap_or_default();
                let sweep = format!("sweep `{}`{owner}", found.name);
                match best {
                    Some(job) if extent == Extent::One => format!("job {job}, the best of {sweep}"),
                    _ => sweep,
                }
            }
        }
    }
}

/// Returns a line that names the first of `meanings`, which commands take, and gives a reference for
/// each other one; `None` if there is no other. Another user's sweep is never suggested.
pub(super) fn choice_note(
    reference: &JobRef,
    meanings: &[Meaning],
    extent: Extent,
) -> Option<String> {
    let (taken, passed_over) = meanings.split_first()?;
    let weights = reference.weights().map(|it| format!("@{it}")).unwrap_or_default();
    let mut others = Vec::new();
    match (taken, extent) {
        (Meaning::Named { earlier: Some(job), .. }, Extent::One) => {
            others.push(format!("the previous job of that name is `job:{job}{weights}`"));
        }
        (Meaning::Last { job, best: Some(best) }, _) if best != job => {
            others.push(format!("the best trial of its sweep is `job:{best}{weights}`"));
        }
        (Meaning::Sweep { found, .. }, _) => {
            others.extend(repeat(GroupKind::Sweep, found, &weights));
        }
        _ => {}
    }
    for other in passed_over {
        let age = if other.submitted_ms() > taken.submitted_ms() { "a newer" } else { "an older" };
        match other {
            Meaning::Named { job, .. } | Meaning::Last { job, .. } => {
                others.push(format!("{age} job of that name is `job:{job}{weights}`"));
            }
            Meaning::Sweep { owner: Some(_), .. } => {}
            Meaning::Sweep { found, .. } => {
                others.push(format!("{age} sweep of that name is `sweep:{}{weights}`", found.name));
            }
        }
    }
    (!others.is_empty())
        .then(|| format!("`{reference}` means {}; {}", taken.describe(extent), others.join("; ")))
}

/// Returns the same line for a command that takes only sweeps, or only pipelines.
pub(super) fn group_note(kind: GroupKind, typed: &str, found: &FoundName) -> Option<String> {
    let repeat = repeat(kind, found, "")?;
    Some(format!("`{typed}` means {} `{}`; {repeat}", kind.as_str(), found.name))
}

/// Names the group that was submitted before `found` under the same name.
fn repeat(kind: GroupKind, found: &FoundName, weights: &str) -> Option<String> {
    let earlier = found.earlier.as_ref()?;
    // Without its prefix, `tone-2` is also the second trial of `tone`.
    let prefix = if kind == GroupKind::Sweep { "sweep:" } else { "" };
    Some(format!("the previous {} of that name is `{prefix}{earlier}{weights}`", kind.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(earlier: Option<&str>) -> FoundName {
        let name = if earlier.is_some() { "s-3" } else { "s" };
        FoundName { name: name.into(), earlier: earlier.map(str::to_owned) }
    }

    fn sweep(earlier: Option<&str>, owner: Option<&str>) -> Meaning {
        let owner = owner.map(str::to_owned);
        Meaning::Sweep { found: found(earlier), best: Some(JobId(4)), owner, submitted_ms: 1 }
    }

    fn named(earlier: Option<u64>) -> Meaning {
        Meaning::Named { job: JobId(30), earlier: earlier.map(JobId), submitted_ms: 2 }
    }

    fn last(best: Option<u64>) -> Meaning {
        Meaning::Last { job: JobId(9), best: best.map(JobId) }
    }

    fn note(text: &str, meanings: &[Meaning]) -> Option<String> {
        choice_note(&text.parse().unwrap(), meanings, Extent::One)
    }

    #[test]
    fn a_name_with_one_meaning_has_no_note() {
        assert_eq!(note("7", &[]), None);
        assert_eq!(note("s", &[named(None)]), None);
        assert_eq!(note("s", &[sweep(None, None)]), None);
        assert_eq!(note("last", &[last(None)]), None);
        assert_eq!(note("last", &[last(Some(9))]), None);
        assert_eq!(group_note(GroupKind::Sweep, "s", &found(None)), None);
    }

    #[test]
    fn a_job_and_a_sweep_of_one_name_point_to_each_other() {
        assert_eq!(
            note("s", &[sweep(None, None), named(None)]).unwrap(),
            "`s` means job 4, the best of sweep `s`; a newer job of that name is `job:30`"
        );
        assert_eq!(
            note("s", &[named(Some(29)), sweep(Some("s-2"), None)]).unwrap(),
            "`s` means job 30; the previous job of that name is `job:29`; an older sweep of that \
             name is `sweep:s-3`"
        );
    }

    #[test]
    fn the_last_trial_points_to_the_same_weights_of_the_best() {
        assert_eq!(
            note("last@latest", &[last(Some(4))]).unwrap(),
            "`last@latest` means job 9; the best trial of its sweep is `job:4@latest`"
        );
    }

    #[test]
    fn the_sweep_of_another_user_is_named_only_where_it_is_taken() {
        assert_eq!(note("s", &[named(None), sweep(None, Some("bob"))]), None);
        assert_eq!(
            note("s", &[sweep(Some("s-2"), Some("bob"))]).unwrap(),
            "`s` means job 4, the best of sweep `s-3` of `bob`; the previous sweep of that name is \
             `sweep:s-2`"
        );
    }

    #[test]
    fn a_comparison_has_a_note_only_for_what_it_does_not_mention() {
        let reference: JobRef = "s".parse().unwrap();
        let compared = |all: &[Meaning]| choice_note(&reference, all, Extent::Compared);
        assert_eq!(compared(&[named(Some(29))]), None);
        assert_eq!(
            compared(&[sweep(Some("s-2"), None), named(None)]).unwrap(),
            "`s` means sweep `s-3`; the previous sweep of that name is `sweep:s-2`; a newer job of \
             that name is `job:30`"
        );
    }

    #[test]
    fn a_repeated_pipeline_has_no_prefix() {
        assert_eq!(
            group_note(GroupKind::Pipeline, "s", &found(Some("s-2"))).unwrap(),
            "`s` means pipeline `s-3`; the previous pipeline of that name is `s-2`"
        );
    }
}
