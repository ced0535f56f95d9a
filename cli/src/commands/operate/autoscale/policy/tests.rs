//! The policy against a simulated batch system.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const MINUTE_MS: u64 = 60_000;

/// Outcome of a submission.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Works,
    StaysPending,
    Held,
    FailsAtOnce,
    /// It ends, and is never listed.
    Vanishes,
    NeverJoins,
    TakesNoWork,
    DiesAtWork,
    Refused,
    /// The submission hangs, but makes an allocation that is listed a minute later.
    Hangs,
}

const FATES: [Fate; 10] = [
    Fate::Held,
    Fate::Works,
    Fate::StaysPending,
    Fate::FailsAtOnce,
    Fate::Vanishes,
    Fate::NeverJoins,
    Fate::TakesNoWork,
    Fate::DiesAtWork,
    Fate::Refused,
    Fate::Hangs,
];

struct Job {
    name: String,
    fate: Fate,
    submitted_ms: u64,
    is_cancelled: bool,
}

impl Job {
    /// Returns its phase, and whether its agent is busy if it is connected.
    fn at(&self, now_ms: u64) -> (Phase, Option<bool>) {
        match (self.fate, (now_ms - self.submitted_ms) / MINUTE_MS) {
            _ if self.is_cancelled => (Phase::Ended, None),
            (Fate::Held, _) => (Phase::Held, None),
            (Fate::FailsAtOnce, _) | (Fate::DiesAtWork, 3..) => (Phase::Failed, None),
            (Fate::Refused | Fate::Vanishes, _) => (Phase::Ended, None),
            (Fate::StaysPending | Fate::Hangs, _) | (_, 0) => (Phase::Pending, None),
            (Fate::NeverJoins, _) | (_, 1) => (Phase::Running, None),
            (Fate::TakesNoWork, 2..7) => (Phase::Running, Some(false)),
            (Fate::Works | Fate::DiesAtWork, 2..30) => (Phase::Running, Some(true)),
            _ => (Phase::Ended, None),
        }
    }

    /// Returns what the fleet keeps of its agent, once that has joined.
    fn record(&self, now_ms: u64) -> Option<AgentRecord> {
        let minutes = (now_ms - self.submitted_ms) / MINUTE_MS;
        let joins = matches!(self.fate, Fate::Works | Fate::TakesNoWork | Fate::DiesAtWork);
        (joins && minutes >= 2 && !self.is_cancelled).then(|| AgentRecord {
            name: self.name.clone(),
            allocation: Some(self.name.clone()),
            attempts: u64::from(self.fate == Fate::Works && minutes >= 30),
            fault: None,
        })
    }

    fn is_listed(&self, now_ms: u64) -> bool {
        match self.fate {
            Fate::Refused | Fate::Vanishes => false,
            Fate::Hangs => now_ms >= self.submitted_ms + MINUTE_MS,
            _ => true,
        }
    }
}

#[derive(Default)]
struct Site {
    memory: Memory,
    jobs: Vec<Job>,
    now_ms: u64,
}

impl Site {
    /// Runs a round after some seconds, with `work` for so many GPUs in all.
    fn round(&mut self, seconds: u64, work: u32, max: u32, fate: Fate) -> Decision {
        self.now_ms += seconds * 1000;
        let now_ms = self.now_ms;
        let listing = |job: &Job| Listing {
            id: job.name.clone(),
            name: job.name.clone(),
            phase: job.at(now_ms).0,
            reason: String::new(),
            node: "n1".into(),
        };
        let agents = self.jobs.iter().filter_map(|it| Some((it.name.clone(), it.at(now_ms).1?)));
        let busy_by_label: BTreeMap<String, bool> = agents.collect();
        let busy = busy_by_label.values().filter(|is_busy| **is_busy).count() as u32;
        let listings = self.jobs.iter().filter(|it| it.is_listed(now_ms)).map(listing).collect();
        let agents = self.jobs.iter().filter_map(|it| it.record(now_ms)).collect();
        let demand = work.saturating_sub(busy);
        let seen = Observation { now_ms, demand, listings, busy_by_label, agents };
        let decision = self.memory.decide(&seen, max);
        for job in self.jobs.iter_mut().filter(|job| decision.cancel.contains(&job.name)) {
            assert!(job.at(now_ms).0.is_queued());
            job.is_cancelled = true;
        }
        for _ in 0..decision.submit {
            let name = self.jobs.len().to_string();
            self.memory.begin_submission(&name, now_ms);
            let answer = match fate {
                Fate::Refused => Answer::Refused("no such partition".into()),
                Fate::Hangs => Answer::Unclear("no answer".into()),
                _ => Answer::Accepted { id: name.clone(), cluster: None },
            };
            let failure = self.memory.end_submission(&name, answer, now_ms);
            self.jobs.push(Job { name, fate, submitted_ms: now_ms, is_cancelled: false });
            if failure.is_some() {
                break;
            }
        }
        decision
    }

    fn live(&self) -> u32 {
        self.jobs.iter().filter(|job| job.at(self.now_ms).0.is_live()).count() as u32
    }
}

#[test]
fn allocations_that_are_on_their_way_are_not_submitted_again() {
    let mut site = Site::default();
    for _ in 0..100 {
        site.round(10, 3, 8, Fate::Works);
    }
    assert_eq!((site.jobs.len(), site.live(), site.memory.failures.count), (3, 3, 0));
    let more = site.round(10, 20, 8, Fate::Works);
    assert_eq!((more.submit, more.hold), (5, Some(Hold::Maximum)));
}

#[test]
fn only_pending_allocations_are_cancelled_and_that_is_no_failure() {
    let mut site = Site::default();
    site.round(1, 1, 3, Fate::Works);
    site.round(180, 3, 3, Fate::StaysPending);
    assert!(site.round(1, 2, 3, Fate::Works).cancel.is_empty());
    assert_eq!(Vec::from_iter(site.round(1, 1, 3, Fate::Works).cancel), ["1", "2"]);
    assert_eq!(site.round(1, 3, 3, Fate::Works), Decision { submit: 2, ..Decision::default() });
}

#[test]
fn every_kind_of_failure_leads_to_pauses_that_end_by_themselves() {
    use Fate::{DiesAtWork, FailsAtOnce, NeverJoins, Refused, TakesNoWork, Vanishes};
    for fate in [FailsAtOnce, Vanishes, NeverJoins, TakesNoWork, DiesAtWork, Refused] {
        let mut site = Site::default();
        for _ in 0..400 {
            site.round(60, 3, 50, fate);
            // Each run from cron reads the memory anew.
            site.memory = serde_json::from_value(serde_json::json!(site.memory)).unwrap();
        }
        assert!(site.jobs.len() <= 40, "{fate:?}: {}", site.jobs.len());
        for _ in 0..90 {
            site.round(60, 3, 50, Fate::Works);
        }
        assert_eq!(site.memory.failures.count, 0, "{fate:?}");
    }
}

#[test]
fn one_bad_allocation_is_replaced_within_seconds_and_then_forgotten() {
    let mut site = Site::default();
    site.round(1, 1, 3, Fate::FailsAtOnce);
    let paused = site.round(1, 3, 3, Fate::Works);
    assert_eq!(paused.submit, 0);
    assert!(paused.failures[0].starts_with("allocation 0 on n1 has failed"));
    let probe = site.round(5, 3, 3, Fate::Works);
    assert_eq!((probe.submit, probe.hold), (1, Some(Hold::Starting)));
    for _ in 0..15 {
        site.round(60, 3, 3, Fate::Works);
    }
    assert_eq!((site.live(), site.memory.failures.count), (3, 0));
}

#[test]
fn an_allocation_that_works_and_ends_between_two_rounds_is_no_failure() {
    let mut site = Site::default();
    for _ in 0..10 {
        let decision = site.round(3600, 1, 3, Fate::Works);
        assert_eq!(decision, Decision { submit: 1, ..Decision::default() });
    }
}

#[test]
fn the_attempts_of_an_earlier_allocation_do_not_count_for_the_next_with_its_agent() {
    let observe = |allocation: &str| Observation {
        now_ms: 0,
        demand: 1,
        listings: Vec::new(),
        busy_by_label: BTreeMap::new(),
        agents: vec![AgentRecord {
            name: "slurm-ann-1".to_owned(),
            allocation: Some(allocation.to_owned()),
            attempts: 9,
            fault: None,
        }],
    };
    let mut memory = Memory::default();
    assert_eq!(memory.decide(&observe("earlier"), 1).submit, 1);
    memory.begin_submission("next", 0);
    let answer = Answer::Accepted { id: "5".to_owned(), cluster: None };
    assert_eq!(memory.end_submission("next", answer, 0), None);
    let failures = memory.decide(&observe("next"), 1).failures;
    assert!(failures[0].starts_with("allocation 5 took none of the waiting work"), "{failures:?}");
}

/// Submits allocations that end unlisted before the next round, at which work waits. Returns that
/// round's failures. Each agent has a name, an allocation and a number of attempts.
fn between_rounds(memory: &mut Memory, names: &[&str], agents: &[(&str, &str, u64)]) -> usize {
    for name in names {
        memory.begin_submission(name, 0);
        memory.end_submission(name, Answer::Accepted { id: (*name).to_owned(), cluster: None }, 0);
    }
    let record = |&(name, allocation, attempts): &(&str, &str, u64)| AgentRecord {
        name: name.to_owned(),
        allocation: Some(allocation.to_owned()),
        attempts,
        fault: None,
    };
    let seen = Observation {
        now_ms: 0,
        demand: 1,
        listings: Vec::new(),
        busy_by_label: BTreeMap::new(),
        agents: agents.iter().map(record).collect(),
    };
    memory.decide(&seen, 3).failures.len()
}

#[test]
fn allocations_whose_work_a_sibling_took_are_no_failures_up_to_a_limit() {
    let mut memory = Memory::default();
    for round in 1..=AUTOSCALE_UNNEEDED_MAX + 5 {
        let agents = [("one", "old", u64::from(round)), ("two", "new", 0)];
        let failures = between_rounds(&mut memory, &["new"], &agents);
        assert_eq!(failures, usize::from(round > AUTOSCALE_UNNEEDED_MAX), "round {round}");
    }
    assert_eq!(memory.failures.count, 5);
}

#[test]
fn an_allocation_whose_agent_name_was_reused_is_no_failure() {
    let mut memory = Memory::default();
    for round in 1..50 {
        assert_eq!(between_rounds(&mut memory, &["a", "b"], &[("one", "b", round)]), 0);
    }
    assert_eq!(between_rounds(&mut memory, &["c"], &[("one", "b", 50)]), 1, "none has joined");
}

#[test]
fn an_allocation_that_idles_beside_waiting_work_fails_though_others_work() {
    let mut site = Site::default();
    site.round(1, 1, 3, Fate::Works);
    site.round(1, 2, 3, Fate::TakesNoWork);
    site.round(180, 2, 3, Fate::Works);
    site.memory.allocations.get_mut("1").unwrap().has_queue_moved = true;
    assert_eq!(site.round(300, 2, 3, Fate::Works).failures.len(), 1);
}

#[test]
fn a_lost_state_file_does_not_raise_the_maximum() {
    let mut site = Site::default();
    site.round(1, 9, 2, Fate::StaysPending);
    site.memory = Memory::default();
    assert_eq!(site.round(1, 9, 2, Fate::Works).submit, 0);
}

#[test]
fn the_stopped_state_of_version_0_5_is_a_pause() {
    let streak = serde_json::json!({"count": 5, "last_ms": 0, "message": "drained"});
    let stored = serde_json::json!({"failures": streak, "outages": streak, "generation": 5});
    let mut site = Site { memory: serde_json::from_value(stored).unwrap(), ..Site::default() };
    site.memory.ask_for("options".into());
    let until_ms = 30 * MINUTE_MS;
    assert_eq!(site.round(60, 3, 3, Fate::Works).hold, Some(Hold::Pause { until_ms }));
    assert_eq!(site.round(1800, 3, 3, Fate::Works).submit, 1);
}

#[test]
fn other_options_replace_the_pending_allocations() {
    let mut site = Site::default();
    site.memory.ask_for("8 hours".into());
    site.round(1, 1, 3, Fate::Works);
    site.round(180, 2, 3, Fate::StaysPending);
    assert!(!site.memory.ask_for("8 hours".into()));
    assert_eq!(site.round(1, 2, 3, Fate::Works), Decision::default());
    assert!(site.memory.ask_for("2 hours".into()));
    let replaced = Decision { submit: 1, cancel: ["1".to_owned()].into(), ..Decision::default() };
    assert_eq!(site.round(1, 2, 3, Fate::Works), replaced);
    assert_eq!(site.round(1, 2, 3, Fate::Works), Decision::default());
}

#[test]
fn a_faulty_node_is_named_and_excluded_for_a_while_unless_it_is_the_only_one() {
    let seen = Observation {
        now_ms: 0,
        demand: 1,
        listings: vec![Listing {
            id: "5".into(),
            name: "a".into(),
            phase: Phase::Running,
            reason: String::new(),
            node: "n7".into(),
        }],
        busy_by_label: BTreeMap::new(),
        agents: vec![AgentRecord {
            name: "one".into(),
            allocation: Some("a".into()),
            attempts: 2,
            fault: Some("the disk is full".into()),
        }],
    };
    let mut memory = Memory::default();
    let failures = memory.decide(&seen, 3).failures;
    let cause = "the disk is full; its log is slurm-5.out by default";
    assert_eq!(failures, [format!("allocation 5 on n7 has a faulty machine: {cause}")]);

    let mut site = Site { memory: memory.clone(), ..Site::default() };
    site.round(60, 1, 3, Fate::StaysPending);
    assert_eq!(site.memory.excluded_nodes(), ["n7"]);
    let later = site.round(AUTOSCALE_EXCLUSION_TIME.as_secs(), 1, 3, Fate::Works);
    assert_eq!((later.cancel.len(), later.submit, site.memory.excluded.len()), (1, 1, 0));

    let mut site = Site { memory, ..Site::default() };
    site.round(60, 1, 3, Fate::Refused);
    assert_eq!((site.memory.failures.count, site.memory.excluded.len()), (2, 1));
    let answer = Answer::Refused("Requested node configuration is not available".into());
    site.memory.end_submission("b", answer, site.now_ms);
    assert_eq!((site.memory.failures.count, site.memory.excluded.len()), (2, 0));
}

#[test]
fn a_node_is_not_excluded_for_an_allocation_that_only_got_no_work() {
    for (fate, nodes) in [(Fate::FailsAtOnce, 1), (Fate::TakesNoWork, 0), (Fate::NeverJoins, 0)] {
        let mut site = Site::default();
        assert!((0..15).any(|_| !site.round(60, 1, 3, fate).failures.is_empty()), "{fate:?}");
        assert_eq!(site.memory.excluded.len(), nodes, "{fate:?}");
    }
}

#[test]
fn a_held_allocation_is_cancelled_and_replaced() {
    let mut site = Site::default();
    site.round(1, 1, 1, Fate::Held);
    let held = site.round(60, 1, 1, Fate::Works);
    assert_eq!((held.cancel.len(), held.failures.len(), held.submit), (1, 1, 0));
    assert_eq!(site.round(60, 1, 1, Fate::Works), Decision { submit: 1, ..Decision::default() });
}

#[test]
fn it_is_failing_after_several_failures_until_an_allocation_has_work() {
    let mut site = Site::default();
    for _ in 0..AUTOSCALE_FAILING_AFTER {
        assert!(!site.memory.is_failing());
        site.round(3600, 1, 3, Fate::Refused);
    }
    site.round(3600, 1, 3, Fate::Works);
    assert!(site.memory.is_failing());
    site.round(180, 1, 3, Fate::Works);
    assert!(!site.memory.is_failing());
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(71),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn it_stays_below_the_maximum_and_the_hourly_limit_whatever_fails(
        max in 1..5_u32,
        fates in prop::collection::vec(0..FATES.len(), 1..4),
        rounds in prop::collection::vec((0..90_u64, 0..8_u32, any::<bool>()), 200),
    ) {
        let mut site = Site::default();
        for (number, (seconds, work, resets)) in rounds.into_iter().enumerate() {
            if resets {
                site.memory.failures = Streak::default();
            }
            let decision = site.round(seconds, work, max, FATES[fates[number % fates.len()]]);
            prop_assert!(decision.submit <= work);
            prop_assert!(site.live() <= max);
            let recent = site.jobs.iter().filter(|job| site.now_ms - job.submitted_ms < HOUR_MS);
            prop_assert!(recent.count() as u32 <= max * AUTOSCALE_SUBMISSIONS_PER_HOUR);
        }
    }
}
