//! The verdict on each member, from the reports of all. No IO.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_proto::health::{FREE_BYTES_MIN, FleetHealth, Problem, ProblemKind, clock_difference};
use fleetune_proto::members::{MemberId, MembersView};
use fleetune_proto::v1;
use fleetune_shared::ByteSize;

use super::rules::LAG_MAX;
use crate::history::rollback_problem;

/// Difference to a majority of the clocks above which a member should not date the fleet's jobs.
const CLOCK_WRONG_MS: u64 = 600_000;

/// Knowledge about a member that answers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub(super) report: v1::MemberReport,
    /// Its clock minus that of the member that judges.
    pub(super) clock_ahead_ms: Option<i64>,
    /// Free space below which its disk is filling.
    pub(super) disk_bytes_free_min: u64,
}

/// Adds the problems of the members that answer. `now_ms` is the clock of the one that judges.
pub(super) fn judge(
    view: MembersView,
    facts: &BTreeMap<MemberId, Facts>,
    forked: &BTreeSet<u64>,
    now_ms: u64,
) -> FleetHealth {
    let bytes_needed = bytes_needed(&view, facts);
    let clocks: Vec<_> = facts.values().filter_map(|it| it.clock_ahead_ms).collect();
    let median = median(clocks.clone());
    let agreeing = clocks.iter().filter(|it| it.abs_diff(median) <= CLOCK_WRONG_MS).count();
    let is_date_agreed = agreeing > view.members.len() / 2;

    let mut fleet = FleetHealth::from(view);
    fleet.clock_ms = now_ms.saturating_add_signed(median);
    for member in &mut fleet.view.members {
        let verdict = fleet.verdicts.entry(member.id).or_default();
        // Such a member ends itself, and starting it again is no remedy.
        if forked.contains(&member.id.0) {
            let message = member.problem.insert("its log contradicts the fleet's".into());
            verdict.problems = vec![Problem::new(ProblemKind::Forked, message, true)];
            continue;
        }
        let Some(facts) = facts.get(&member.id) else { continue };
        verdict.disk_bytes_free = facts.report.disk_bytes_free;
        verdict.clock_ahead_ms = facts.clock_ahead_ms.map(|ms| ms.saturating_sub(median));
        let behind =
            |lag| Problem::new(ProblemKind::Behind, &format!("it lacks {lag} log entries"), false);
        let problems = [
            disk(&facts.report, bytes_needed[&member.id]).or_else(|| filling(facts)),
            verdict.clock_ahead_ms.and_then(|ms| clock(ms, is_date_agreed)),
            member.lag.filter(|lag| *lag > LAG_MAX).map(behind),
            facts.report.found_rollback.then(rollback_problem),
        ];
        verdict.problems = problems.into_iter().flatten().collect();
        member.problem = verdict.problems.iter().find(|it| it.disables).map(Problem::to_string);
    }
    fleet
}

/// Gives the members whose links have failed for their protocol number that cause, since they do run.
pub(super) fn name_versions(fleet: &mut FleetHealth, has_other_protocol: impl Fn(u64) -> bool) {
    let verdicts = fleet.verdicts.iter_mut().filter(|(id, _)| has_other_protocol(id.0));
    for problem in verdicts.flat_map(|(_, verdict)| &mut verdict.problems) {
        if problem.kind == ProblemKind::Silent {
            problem.kind = ProblemKind::Version;
        }
    }
}

/// Returns the free space with which each member can work. A refused file raises it only if a
/// majority can store that file, so that one huge upload disables nobody.
///
/// A file that the leader refuses is on no disk, so it counts for all. Any other counts for the
/// member that has refused it, since the free space of the others may already exclude it.
fn bytes_needed(view: &MembersView, facts: &BTreeMap<MemberId, Facts>) -> BTreeMap<MemberId, u64> {
    let need = |file: u64| FREE_BYTES_MIN.saturating_add(file);
    let fits = |report: &v1::MemberReport, file| report.disk_bytes_free >= Some(need(file));
    let on_majority = |holds: &dyn Fn(&v1::MemberReport) -> bool| {
        let voters = view.voters().filter_map(|it| facts.get(&it.id));
        voters.filter(|it| holds(&it.report)).count() > view.voters().count() / 2
    };
    let new_file = |of: &Facts| {
        Some(of.report.bytes_refused).filter(|file| on_majority(&|it| fits(it, *file)))
    };
    let of_leader = view.leader().and_then(|leader| new_file(facts.get(&leader.id)?));
    let copies_count = on_majority(&|it| fits(it, it.copy_bytes_refused));
    let largest = |of: &Facts| {
        of_leader.max(new_file(of)).max(copies_count.then_some(of.report.copy_bytes_refused))
    };
    facts.iter().map(|(id, it)| (*id, need(largest(it).unwrap_or(0)))).collect()
}

/// Returns the median; of two, the one that is closer to the own clock.
fn median(mut clocks: Vec<i64>) -> i64 {
    clocks.sort_unstable();
    let middle = [clocks.len().saturating_sub(1) / 2, clocks.len() / 2];
    let middle = middle.into_iter().filter_map(|at| clocks.get(at).copied());
    middle.min_by_key(|ms| ms.unsigned_abs()).unwrap_or(0)
}

fn disk(report: &v1::MemberReport, bytes_needed: u64) -> Option<Problem> {
    let message = match report.disk_bytes_free.filter(|free| *free < bytes_needed).map(ByteSize) {
        Some(free) => {
            format!("its disk has only {free} left, and needs {}", ByteSize(bytes_needed))
        }
        None if report.disk_full => "its disk is full".into(),
        None => return None,
    };
    Some(Problem::new(ProblemKind::Disk, &message, true))
}

fn filling(facts: &Facts) -> Option<Problem> {
    let free = facts.report.disk_bytes_free.filter(|free| *free < facts.disk_bytes_free_min)?;
    let message = format!("its disk is filling up, with {} left", ByteSize(free));
    Some(Problem::new(ProblemKind::Filling, &message, false))
}

fn clock(ahead_ms: i64, is_date_agreed: bool) -> Option<Problem> {
    let message = format!("its clock is {} the fleet's", clock_difference(ahead_ms)?);
    let disables = is_date_agreed && ahead_ms.unsigned_abs() > CLOCK_WRONG_MS;
    Some(Problem::new(ProblemKind::Clock, &message, disables))
}

#[cfg(test)]
mod tests {
    use fleetune_proto::members::MemberRole::{Follower, Leader};

    use super::super::rules::tests::{FINE, view};
    use super::super::rules::{is_relieved, relief};
    use super::*;

    const DAY: i64 = 86_400_000;

    /// Judges three voters, of which the first leads. Those without facts are silent.
    fn judged(facts: &[Facts]) -> FleetHealth {
        let follower = |at| (Follower, facts.get(at).and(FINE));
        let view = view(&[(Leader, FINE), follower(1_usize), follower(2)]);
        let fleet = judge(
            view,
            &(1..).map(MemberId).zip(facts.iter().copied()).collect(),
            &BTreeSet::new(),
            0,
        );
        let read: FleetHealth = serde_json::from_value(serde_json::json!(fleet)).unwrap();
        assert_eq!(FleetHealth { clock_ms: fleet.clock_ms, ..read }, fleet);
        fleet
    }

    /// Returns the members with problems, the next leader, and the number of spares.
    fn outcome(facts: &[Facts]) -> (Vec<u64>, Option<u64>, usize) {
        let fleet = judged(facts);
        let named = fleet.problems().map(|(member, _)| member.id.0).collect();
        (named, relief(&fleet.view).map(|id| id.0), fleet.view.failures_tolerated().unwrap())
    }

    fn free(mib: u64) -> Facts {
        let report = v1::MemberReport { disk_bytes_free: Some(mib << 20), ..Default::default() };
        Facts { report, ..Facts::default() }
    }

    #[test]
    fn a_short_disk_is_named_is_no_spare_and_leads_only_if_all_are_short() {
        assert_eq!(outcome(&[64, 900, 900].map(free)), (vec![], None, 1));
        assert_eq!(outcome(&[40, 900, 900].map(free)), (vec![1], Some(2), 0));
        assert_eq!(outcome(&[900, 900, 40].map(free)), (vec![3], None, 0));
        assert_eq!(outcome(&[10, 40, 60].map(free)), (vec![1, 2, 3], None, 0));
        assert!(!judged(&[900, 900, 40].map(free)).is_out_of_space());
        assert!(judged(&[900, 40].map(free)).is_out_of_space());
    }

    #[test]
    fn a_filling_disk_is_named_and_still_works() {
        let warned = |mib| Facts { disk_bytes_free_min: 200 << 20, ..free(mib) };
        assert_eq!(outcome(&[199, 199, 200].map(warned)), (vec![1, 2], None, 1));
        assert!(!judged(&[100, 100, 100].map(warned)).is_out_of_space());
        let fleet = judged(&[100, 40, 900].map(warned));
        let kinds = fleet.problems().map(|(_, it)| it.kind);
        assert!(kinds.eq([ProblemKind::Filling, ProblemKind::Disk]));
    }

    #[test]
    fn a_request_is_repeated_before_during_and_after_a_hand_over() {
        let repeats = |mib: [u64; 3], id| is_relieved(&judged(&mib.map(free)).view, MemberId(id));
        assert!(repeats([8, 900, 900], 1));
        assert!(is_relieved(&view(&[(Follower, FINE); 3]), MemberId(1)));
        assert!(repeats([900, 8, 900], 2));
        assert!(!repeats([8, 8, 8], 1));
    }

    #[test]
    fn a_large_file_moves_the_lead_only_if_a_majority_has_space() {
        let mut leader = free(500);
        leader.report.bytes_refused = 600 << 20;
        assert_eq!(outcome(&[leader, free(900), free(900)]), (vec![1], Some(2), 0));
        assert_eq!(outcome(&[leader, free(900), free(500)]), (vec![], None, 1));
    }

    #[test]
    fn a_refused_copy_counts_against_no_member_that_holds_the_file() {
        let mut lacking = free(500);
        lacking.report.copy_bytes_refused = 600 << 20;
        assert_eq!(outcome(&[free(300), free(300), lacking]), (vec![3], None, 0));
        assert_eq!(outcome(&[lacking, free(300), free(300)]), (vec![1], Some(2), 0));
        assert_eq!(outcome(&[free(300), lacking, lacking]), (vec![], None, 1));
    }

    #[test]
    fn a_rollback_stays_reported_under_another_leader() {
        let mut finder = free(900);
        finder.report.found_rollback = true;
        assert_eq!(outcome(&[free(900), finder, free(900)]), (vec![2], None, 1));
    }

    #[test]
    fn a_clock_is_reported_and_disables_only_against_a_majority() {
        let ahead = |ms| Facts { clock_ahead_ms: Some(ms), ..Facts::default() };
        assert_eq!(outcome(&[0, 900, -900].map(ahead)), (vec![], None, 1));
        assert_eq!(outcome(&[0, 5_000, 5_000].map(ahead)), (vec![1], None, 1));
        assert_eq!(outcome(&[0, -DAY, -DAY].map(ahead)), (vec![1], Some(2), 0));
        assert_eq!(outcome(&[0, DAY, i64::MAX].map(ahead)), (vec![1, 3], None, 1));
        assert_eq!(outcome(&[0, -DAY].map(ahead)), (vec![2, 3], None, 0));
        let problem = &judged(&[0, 0, 365 * DAY + 3].map(ahead)).view.members[2].problem;
        assert_eq!(problem.as_deref(), Some("its clock is 365 days ahead of the fleet's"));
    }

    #[test]
    fn a_fork_is_named_in_place_of_the_silence_that_follows_it() {
        let fleet = judge(view(&[(Leader, FINE), (Follower, None)]), &[].into(), &[2].into(), 0);
        assert!(fleet.problems().map(|(_, it)| it.kind).eq([ProblemKind::Forked]));
    }

    #[test]
    fn a_member_of_another_number_is_named_and_is_no_spare() {
        let mut fleet = judged(&[900, 900].map(free));
        name_versions(&mut fleet, |id| id == 3);
        assert!(fleet.problems().map(|(_, it)| it.kind).eq([ProblemKind::Version]));
        assert_eq!(fleet.view.failures_tolerated(), Some(0));
    }
}
