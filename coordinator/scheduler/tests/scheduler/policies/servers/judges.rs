//! A GPU for the server of a judge, beside the jobs that wait for it.

use fleetune_scheduler::serving::judges::{judge_warning, reason_not_to_wait};
use fleetune_scheduler::serving::model::ServedModel;
use fleetune_scheduler::serving::{Ending, Target};
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::transitions::announcements::announced;
use fleetune_shared::demand::Announcement;
use fleetune_shared::{JobId, JobSpec, Offer, SweepSpec};
use serde_json::json;

use crate::scenario::{Fleet, asks, gpu, name, needs, of};
use crate::supply::{announce, up_to};

const JUDGED: &str = "test_split_size: 2\nscorers: [{judge: {model: 'job:1', rubric: Good}}]";

impl Fleet {
    /// Returns a fleet whose only GPU runs one job at a time.
    fn reading_judges() -> Self {
        let mut fleet = Self::new();
        fleet.version = "0.5.0";
        fleet.join_with("one", gpu(24.0), &[]);
        fleet
    }

    fn place_now(&mut self, spec: JobSpec) -> JobId {
        let id = self.submit(of("ann", spec));
        self.settle();
        assert!(self.place(id).is_some());
        id
    }

    fn lack(&self, id: JobId, judge: &Target) -> Option<String> {
        let judge = ServedModel::of_job(&self.state, judge.clone());
        reason_not_to_wait(&self.state, &self.liveness, self.job(id), &judge, &[], self.now_ms)
    }
}

#[test]
fn a_job_waits_for_its_judge_only_if_another_can_free_a_gpu() {
    for (neighbour, priority, part) in
        [("", 0, None), (JUDGED, 0, Some("each is held")), ("", -1, Some("could preempt this job"))]
    {
        let mut fleet = Fleet::reading_judges();
        let judge = fleet.target();
        let job = fleet.place_now(JobSpec { priority, ..asks(1.0, JUDGED) });
        assert!(fleet.lack(job, &judge).unwrap().contains("--max-jobs-per-gpu"));
        fleet.join_with("second", gpu(24.0), &[]);
        assert_eq!(fleet.lack(job, &judge), None);
        fleet.place_now(asks(1.0, neighbour));
        let why = fleet.lack(job, &judge);
        assert_eq!(why.is_some(), part.is_some(), "{why:?}");
        assert!(why.zip(part).is_none_or(|(why, part)| why.contains(part)));
    }
}

#[test]
fn a_job_does_not_wait_for_an_idle_gpu_that_cannot_hold_its_judge() {
    let mut fleet = Fleet::reading_judges();
    let judge = fleet.target();
    let job = fleet.place_now(asks(1.0, JUDGED));
    fleet.join_with("tiny", gpu(1.5), &[]);
    assert!(fleet.lack(job, &judge).unwrap().contains("each is held"));
}

#[test]
fn a_job_does_not_wait_for_one_that_waits_for_a_judge_too() {
    let mut fleet = Fleet::reading_judges();
    let judge = fleet.target();
    fleet.join_with("second", gpu(24.0), &[]);
    let [first, second] = ["", ""].map(|keys| fleet.place_now(asks(1.0, keys)));
    assert_eq!(fleet.lack(second, &judge), None);
    let asked = [(first, "job:1".to_owned())];
    let (job, judge) = (fleet.job(second), ServedModel::of_job(&fleet.state, judge));
    let why = reason_not_to_wait(&fleet.state, &fleet.liveness, job, &judge, &asked, fleet.now_ms);
    assert!(why.unwrap().contains("each is held"));
}

#[test]
fn the_judge_of_a_running_job_keeps_its_gpu_in_a_pause() {
    for (keys, yields) in [("", true), (JUDGED, false)] {
        let mut fleet = Fleet::reading_judges();
        let judge = fleet.target();
        let server = fleet.serve(&judge);
        fleet.join_with("second", gpu(24.0), &[]);
        fleet.place_now(asks(1.0, keys));
        let waiting = fleet.submit(needs(1.0));
        fleet.now_ms += 10_000;
        assert_eq!(fleet.ending(server, 10_000), yields.then_some(Ending::Yield(waiting)));
    }
}

#[test]
fn a_submission_warns_if_it_can_take_every_gpu_from_its_judge() {
    let mut fleet = Fleet::reading_judges();
    let jobs = [asks(1.0, JUDGED)];
    assert!(judge_warning(&fleet.state, &jobs, None).unwrap().contains("one job at a time"));
    assert_eq!(judge_warning(&fleet.state, &[needs(1.0)], None), None);
    fleet.join_with("second", gpu(24.0), &[]);
    assert_eq!(judge_warning(&fleet.state, &jobs, None), None);
    for (concurrent, warns) in [(None, true), (Some(2), true), (Some(1), false)] {
        let sweep = json!({"parameters": {"seed": [1, 2, 3]}, "max_concurrent": concurrent});
        let spec = json!({"name": "s", "recipe": {"sweep": sweep}, "inputs": []});
        let spec: SweepSpec = serde_json::from_value(spec).unwrap();
        let warning = judge_warning(&fleet.state, &jobs, Some(&spec));
        assert_eq!(warning.map(|it| it.contains("`max_concurrent: 1`")), warns.then_some(true));
    }
}

#[test]
fn a_submission_warns_if_the_only_gpu_for_its_judge_takes_no_jobs() {
    let mut fleet = Fleet::reading_judges();
    let warning = |fleet: &Fleet| judge_warning(&fleet.state, &[asks(1.0, JUDGED)], None);
    fleet.join_with("second", gpu(24.0), &[]);
    fleet.apply(Command::AgentLost { agent: name("second"), now_ms: fleet.now_ms });
    let text = warning(&fleet).unwrap();
    assert!(text.contains("one job at a time while `second` is offline"), "{text}");
    assert!(text.contains("after the judge's `timeout`"), "{text}");
    fleet.join_with("second", gpu(24.0), &[]);
    assert_eq!(warning(&fleet), None);
    fleet.protocol = None;
    fleet.join_with("second", gpu(24.0), &[]);
    assert!(warning(&fleet).unwrap().contains("while `second` runs another version"));
    fleet.apply(Command::Pause { agent: name("second"), paused: true });
    assert!(warning(&fleet).unwrap().contains("while `second` is paused"));
    fleet.apply(Command::Drain { agent: name("second"), draining: true });
    assert!(warning(&fleet).unwrap().contains("while `second` is drained"));
    // The job then holds no GPU.
    fleet.apply(Command::Drain { agent: name("one"), draining: true });
    assert_eq!(warning(&fleet), None);
}

#[test]
fn a_job_waits_for_its_judge_if_an_autoscaler_may_add_an_allocation() {
    let mut fleet = Fleet::new();
    fleet.version = "0.5.0";
    let labels = ["allocation:fleetune-auto-0123abcd".to_owned()].into();
    fleet.join_with("one", Offer { labels, ..gpu(24.0) }, &[]);
    let judge = fleet.target();
    let job = fleet.place_now(asks(1.0, JUDGED));
    for (max, is_failing, waits) in [(1, false, false), (2, false, true), (2, true, false)] {
        announce(&mut fleet, Announcement { is_failing, ..up_to(max) });
        assert_eq!(fleet.lack(job, &judge).is_none(), waits);
        assert_eq!(judge_warning(&fleet.state, &[asks(1.0, JUDGED)], None).is_none(), waits);
    }
}

#[test]
fn an_allocation_counts_once_for_all_autoscalers_of_its_name() {
    let mut fleet = Fleet::new();
    for agent in ["first-gpu", "second-gpu"] {
        let labels = ["allocation:fleetune-auto-0123abcd".to_owned()].into();
        fleet.join_with(agent, Offer { labels, ..gpu(24.0) }, &[]);
    }
    announce(&mut fleet, up_to(1));
    let of_bob = announced(&fleet.state, "bob", up_to(1)).unwrap();
    fleet.apply_now(Command::Announce(Box::new(of_bob))).reply.unwrap();
    let sweep = json!({"parameters": {"seed": [1, 2, 3, 4]}});
    let spec = json!({"name": "s", "recipe": {"sweep": sweep}, "inputs": []});
    let spec: SweepSpec = serde_json::from_value(spec).unwrap();
    let warning = judge_warning(&fleet.state, &[asks(1.0, JUDGED)], Some(&spec)).unwrap();
    assert!(warning.starts_with("the fleet runs 3 jobs at a time"), "{warning}");
}
