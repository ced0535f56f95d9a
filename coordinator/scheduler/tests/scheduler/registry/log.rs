//! The registry in entries, snapshots and the records for a lost database.

use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::RegistryChange;
use fleetune_scheduler::state::{Command, NewHistory, State};
use fleetune_shared::JobId;
use fleetune_shared::registry::VersionId;
use serde_json::json;

use super::{adapter, assert_refused, file};
use crate::scenario::{Fleet, needs};

/// Returns a fleet that has logged each kind of change. All versions of `gone` are removed.
fn busy_fleet() -> Fleet {
    let mut fleet = Fleet::new();
    fleet.log = Some(Vec::new());
    let mut version = adapter(1);
    version.note = "<b>\"é\"\n".into();
    version.card = Some(file("card.json", 9, 1));
    version.validation.insert("loss".into(), 0.25);
    fleet.register_as("ann", "first", "q", &version, &["prod"]).unwrap();
    fleet.register("ann", "q", 2).unwrap();
    fleet.set_alias("ann", "q", "prod", Some(2)).unwrap();
    fleet.register("bob", "gone", 3).unwrap();
    fleet.remove_models("bob", &["gone"]).unwrap();
    let scores = json!({
        "evaluation": 7, "rows_name": "test.jsonl", "rows": 3, "settings": [],
        "values": {"accuracy": 0.5}, "conditions": {},
    });
    let to = VersionId { name: "q".parse().unwrap(), number: 1 };
    let tests = vec![serde_json::from_value(scores).unwrap()];
    fleet.change_registry(RegistryChange::SetTests { to, tests }).unwrap();
    for change in records(fleet.registry()) {
        fleet.change_registry(change).unwrap();
    }
    fleet
}

fn records(registry: &Registry) -> Vec<RegistryChange> {
    let none = Registry::default();
    let parts = registry.changed_since(&none).flat_map(|(name, model)| {
        model.parts().into_iter().map(move |part| (name.clone(), Box::new(part)))
    });
    parts.map(|(name, record)| RegistryChange::Recover { name, record }).collect()
}

#[test]
fn a_snapshot_and_the_log_give_the_same_models_and_the_same_next_numbers() {
    let mut fleet = busy_fleet();
    let mut replayed = State::default();
    for entry in fleet.log.take().unwrap() {
        replayed.apply_entry(serde_json::from_str(&json!(entry).to_string()).unwrap());
    }
    let restored: State = serde_json::from_str(&json!(fleet.state).to_string()).unwrap();
    assert_eq!((&replayed, &restored), (&fleet.state, &fleet.state));
    fleet.state = restored;
    assert_eq!(fleet.registry().find(&"q@1".parse().unwrap()).unwrap().1.tests.len(), 1);
    assert_eq!(fleet.register("ann", "q", 2), Ok(2), "a retry");
    assert_eq!((fleet.register("ann", "q", 4), fleet.register("bob", "gone", 4)), (Ok(3), Ok(2)));
}

#[test]
fn an_unused_registry_is_in_no_snapshot() {
    assert_eq!(json!(State::default()).get("registry"), None);
}

#[test]
fn a_recovery_takes_the_later_copy_of_a_model() {
    let mut fleet = busy_fleet();
    for blob in 10..60 {
        fleet.register("ann", "q", blob).unwrap();
    }
    let earlier = records(fleet.registry());
    assert!(earlier.len() > 2, "`q` comes in parts");
    fleet.remove_models("ann", &["q@1"]).unwrap();
    let later = records(fleet.registry());
    for order in [[&earlier, &later], [&later, &earlier]] {
        let mut recovered = Fleet::new();
        for change in order.into_iter().flatten() {
            recovered.change_registry(change.clone()).unwrap();
        }
        assert_eq!(recovered.registry(), fleet.registry());
    }
}

#[test]
fn a_restored_fleet_skips_the_numbers_that_were_used_since_its_backup() {
    for (seconds, expected) in [(0, 1003), (5, 1008)] {
        let mut fleet = busy_fleet();
        let now_ms = fleet.state.clock_ms() + seconds * 1_000;
        let new = NewHistory { epoch: 1, next_job: JobId(1), now_ms, recovered_from: None };
        fleet.state.begin_history(new);
        fleet.state = serde_json::from_str(&json!(fleet.state).to_string()).unwrap();
        let numbers = ["q", "gone", "new"].map(|it| fleet.register("root", it, 4));
        assert_eq!(numbers, [expected; 3].map(Ok));
        assert_eq!(fleet.number_of("q@prod"), Ok(2));
        assert_refused(fleet.number_of("q@500"), "has skipped its number");
    }
}

#[test]
fn a_newer_backup_skips_the_numbers_of_an_older_one_although_the_oldest_job_is_removed() {
    let mut fleet = Fleet::new();
    fleet.stopwatch = Some((1, 0));
    fleet.join("one", 10.0, &[]);
    let without_jobs = fleet.state.clone();
    fleet.wait(50_000);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    fleet.finish(job);
    let older = fleet.state.clone();
    fleet.wait(50_000);
    fleet.apply_now(Command::RemoveJobs { jobs: [job].into() }).reply.unwrap();
    let newer: State = serde_json::from_str(&json!(fleet.state).to_string()).unwrap();

    // The restores are 200, 210 and 220 s after the fleet began.
    let numbers = [(without_jobs, 201_000), (older, 211_000), (newer, 221_000)]
        .map(|(it, ms)| (it.next_job_after_loss(ms).0, it.last_version_after_loss(ms)));
    assert_eq!(numbers, [(1201, 1200), (1212, 1210), (1222, 1220)]);
}

#[test]
fn skipped_numbers_stay_skipped_in_a_snapshot_without_models() {
    let mut fleet = Fleet::new();
    for up_to in [2_000, 1_000] {
        fleet.change_registry(RegistryChange::SkipNumbers { up_to }).unwrap();
    }
    fleet.state = serde_json::from_str(&json!(fleet.state).to_string()).unwrap();
    assert_eq!([1, 2].map(|blob| fleet.register("ann", "q", blob)), [Ok(2_001), Ok(2_002)]);
}

#[test]
fn exactly_the_changed_ones_of_many_models_are_found() {
    let mut fleet = Fleet::new();
    let changed = |fleet: &Fleet, earlier: &Registry| {
        let now = fleet.registry();
        let names = now.changed_since(earlier).map(|(name, _)| name.to_string());
        (Vec::from_iter(names), now.lacks_a_version_of(earlier))
    };
    // 37 is prime to 300, so each name comes up once in each round, in no order.
    for (turn, name) in (0..900).map(|turn| (turn, format!("m{}", turn * 37 % 300))) {
        let earlier = fleet.registry().clone();
        match turn / 300 {
            0 => _ = fleet.register("ann", &name, 1).unwrap(),
            1 => _ = fleet.register("ann", &name, 2).unwrap(),
            _ => _ = fleet.remove_models("ann", &[&format!("{name}@1")]).unwrap(),
        }
        assert_eq!(changed(&fleet, &earlier), (vec![name], turn >= 600));
    }
    let copy = serde_json::from_value(json!(fleet.registry())).unwrap();
    fleet.remove_models("ann", &["m7"]).unwrap();
    assert_eq!(changed(&fleet, &copy), (vec!["m7".to_owned()], true));
}
