//! GPUs that autoscalers have announced.

use fleetune_scheduler::demand::demand;
use fleetune_scheduler::documented_limits::{ANNOUNCEMENT_KEPT_MS, AUTOSCALERS_PER_USER_MAX};
use fleetune_scheduler::state::queue::supply::failing_autoscalers;
use fleetune_scheduler::state::transitions::announcements::announced;
use fleetune_scheduler::state::{AccessChange, Command, State};
use fleetune_shared::demand::{Announcement, GpuKind};
use fleetune_shared::{ByteSize, Device, RequestId, Requirements, Role};

use crate::scenario::{Fleet, GIB, gpu, name, needs};

/// Returns the announcement of GPUs with 24 GiB by the autoscaler `auto`.
pub(crate) fn up_to(allocations_max: u32) -> Announcement {
    Announcement {
        name: name("auto"),
        kind: GpuKind { vram_bytes: Some(ByteSize(24 * GIB)), ..GpuKind::default() },
        allocations_max,
        max_jobs_per_gpu: None,
        is_failing: false,
    }
}

pub(crate) fn announce(fleet: &mut Fleet, said: Announcement) {
    let autoscaler = announced(&fleet.state, "ann", said).unwrap();
    fleet.apply_now(Command::Announce(Box::new(autoscaler))).reply.unwrap();
}

fn lab_with_a_small_gpu() -> Fleet {
    let mut fleet = Fleet::new();
    (fleet.now_ms, fleet.stopwatch) = (1_800_000_000_000, Some((1, 0)));
    fleet.join_with("desk", gpu(8.0), &[]);
    fleet
}

fn accepts(fleet: &Fleet, gib: f64) -> bool {
    let mut state = fleet.state.clone();
    let (request, specs) = (RequestId("probe".into()), vec![needs(gib)]);
    state.apply(Command::Submit { request, specs, now_ms: fleet.now_ms }).reply.unwrap();
    state.jobs().next().is_some()
}

#[test]
fn an_announced_size_counts_for_as_long_as_it_is_repeated() {
    let mut fleet = lab_with_a_small_gpu();
    announce(&mut fleet, Announcement { kind: GpuKind::default(), ..up_to(2) });
    assert!(!accepts(&fleet, 20.0), "an unknown size admits nothing");
    for _ in 0..40 {
        announce(&mut fleet, up_to(2));
        fleet.wait(ANNOUNCEMENT_KEPT_MS - 60_000);
        fleet.apply(Command::Clock { now_ms: fleet.now_ms });
        assert!(accepts(&fleet, 20.0) && !accepts(&fleet, 30.0));
    }
    let read: State = serde_json::from_slice(&serde_json::to_vec(&fleet.state).unwrap()).unwrap();
    assert_eq!(read, fleet.state);
    fleet.wait(120_000);
    fleet.apply(Command::Clock { now_ms: fleet.now_ms });
    assert!(!accepts(&fleet, 20.0));
}

#[test]
fn the_announcement_of_a_revoked_user_does_not_count() {
    let mut fleet = lab_with_a_small_gpu();
    let ann = || "ann".parse().unwrap();
    let admit =
        || AccessChange::SetUser { name: ann(), role: Role::Submitter, token_hash: [1; 32] };
    let change = |fleet: &mut Fleet, change| {
        fleet.apply(Command::Access { change, now_ms: fleet.now_ms }).reply.unwrap();
    };
    change(&mut fleet, admit());
    announce(&mut fleet, Announcement { is_failing: true, ..up_to(2) });
    assert!(accepts(&fleet, 20.0));
    change(&mut fleet, AccessChange::RevokeUser { name: ann() });
    assert!(!accepts(&fleet, 20.0));
    assert!(failing_autoscalers(&fleet.state).is_empty());

    // The state keeps it through other announcements, as that of 0.6.0 does.
    let of_bob =
        announced(&fleet.state, "bob", Announcement { kind: GpuKind::default(), ..up_to(1) });
    fleet.apply_now(Command::Announce(Box::new(of_bob.unwrap()))).reply.unwrap();
    change(&mut fleet, admit());
    assert!(accepts(&fleet, 20.0));
}

#[test]
fn a_waiting_job_names_the_autoscaler_and_its_failure() {
    let mut fleet = lab_with_a_small_gpu();
    announce(&mut fleet, up_to(2));
    let job = fleet.submit(needs(20.0));
    let summary = fleet.explain(job).summary;
    assert!(summary.ends_with("an allocation of the autoscaler `auto` of ann"), "{summary}");
    assert!(failing_autoscalers(&fleet.state).is_empty());
    announce(&mut fleet, Announcement { is_failing: true, ..up_to(2) });
    assert_eq!(failing_autoscalers(&fleet.state), ["the autoscaler `auto` of ann"]);
    let why = fleet.explain(job);
    assert!(why.summary.ends_with("whose last ones have failed"), "{}", why.summary);
    assert!(why.hint.unwrap().contains("tries again by itself"));
}

#[test]
fn a_user_has_a_limited_number_of_autoscalers() {
    let mut fleet = lab_with_a_small_gpu();
    let numbered = |number: usize| Announcement { name: name(&format!("a{number}")), ..up_to(1) };
    for number in 0..AUTOSCALERS_PER_USER_MAX {
        announce(&mut fleet, numbered(number));
    }
    assert!(announced(&fleet.state, "ann", up_to(1)).is_err());
    assert!(announced(&fleet.state, "ann", numbered(0)).is_ok());
    assert!(announced(&fleet.state, "bob", up_to(1)).is_ok());
    assert!(announced(&fleet.state, "bob", up_to(0)).is_err());
}

#[test]
fn a_job_between_the_real_and_the_nominal_size_is_refused() {
    let mut fleet = lab_with_a_small_gpu();
    announce(&mut fleet, up_to(2));
    assert!(accepts(&fleet, 20.0) && !accepts(&fleet, 22.6));
    let kind = GpuKind { device: Device::Cpu, ..up_to(2).kind };
    announce(&mut fleet, Announcement { kind, ..up_to(2) });
    assert!(accepts(&fleet, 22.6), "a declared size is exact");
}

#[test]
fn a_job_that_the_real_gpus_cannot_hold_is_no_demand() {
    let gpus = |it: &Fleet| demand(&it.state, &it.liveness, &up_to(2).kind, it.now_ms).gpus;
    let mut fleet = Fleet::new();
    fleet.submit(needs(22.6));
    assert_eq!(gpus(&fleet), 1);
    fleet.join_in(Some(1), "node", gpu(22.5), &[]);
    assert_eq!(gpus(&fleet), 0);
}

#[test]
fn an_announcement_decides_the_data_type_only_without_a_suitable_agent() {
    let device = |it: &Fleet| it.state.default_device(&Requirements::default());
    let mut fleet = Fleet::new();
    announce(&mut fleet, up_to(2));
    assert_eq!(device(&fleet), Device::Cuda);
    let mut declared = gpu(8.0);
    declared.gpu.device = Device::Cpu;
    fleet.join_with("desk", declared, &[]);
    assert_eq!(device(&fleet), Device::Cpu);
}
