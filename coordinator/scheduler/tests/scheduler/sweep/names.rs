//! A name means the newest sweep that was submitted under it.

use fleetune_scheduler::groups;
use fleetune_shared::view_query::{GroupKind, NameQuery};

use super::ranking::Admin;
use super::*;

#[test]
fn a_name_means_the_users_newest_sweep_and_each_sweep_keeps_a_name() {
    let mut fleet = Fleet::with(&[]);
    let submissions = [("s", "ann"), ("s", "ann"), ("s", "bob"), ("s", "ann"), ("s-9", "ann")];
    for (number, (name, user)) in submissions.into_iter().enumerate() {
        let mut spec =
            SweepSpec { name: name.into(), user: user.into(), ..spec("{parameters: {r: [4]}}") };
        spec.recipe.name = Some(name.into());
        let (request, now_ms) = (RequestId(number.to_string()), fleet.now_ms);
        fleet.apply(Command::StartSweep { request, spec: spec.into(), now_ms }).reply.unwrap();
    }
    for (name, user, expected) in [
        ("s", "ann", Some(("s-4", Some("s-2")))),
        ("s", "bob", Some(("s-3", None))),
        ("s", "eve", Some(("s-4", Some("s-2")))),
        ("s:first", "ann", Some(("s", None))),
        ("s-2", "ann", Some(("s-2", None))),
        ("s-9", "ann", Some(("s-9", None))),
        ("t:first", "ann", None),
    ] {
        let query =
            NameQuery { kind: GroupKind::Sweep, name: name.into(), user: Some(user.into()) };
        let found = groups::find(&fleet.state, &Admin, &query);
        let names = found.as_ref().map(|it| (it.name.as_str(), it.earlier.as_deref()));
        assert_eq!(names, expected, "{name} for {user}");
    }
}

#[test]
fn a_hint_about_an_earlier_sweep_does_not_name_the_newest() {
    let mut simulation = Simulation::new(0);
    let names = [(); 2].map(|()| simulation.begin("{parameters: {learning_rate: [1e-4]}}"));
    for (stored, typed) in names.iter().zip(["s:first", "s-2"]) {
        assert_eq!(simulation.details(stored).name_in_command(), typed);
        let hint = simulation.extension(stored, 1).unwrap_err();
        assert!(hint.contains(&format!("`fleetune sweep extend {typed} --set")), "{hint}");
    }
}
