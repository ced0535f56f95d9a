//! Numbers, owners, aliases and limits.

use fleetune_scheduler::documented_limits::{
    ALIAS_MOVES_MAX, ALIASES_PER_MODEL_MAX, MODELS_MAX, VERSIONS_PER_MODEL_MAX,
};
use fleetune_scheduler::registry::views::{lines, view};
use fleetune_scheduler::state::registry::change::{Editor, RegistryChange};
use fleetune_shared::RequestId;
use fleetune_shared::registry::{ModelView, VersionId};
use serde_json::json;

use super::{adapter, assert_refused, editor};
use crate::scenario::Fleet;

fn shown(fleet: &Fleet, reader: &str) -> ModelView {
    let name = "q".parse().unwrap();
    view(&name, fleet.registry().model(&name).unwrap(), &editor(reader))
}

fn transfer(name: &str, owner: &str) -> RegistryChange {
    RegistryChange::Transfer { name: name.parse().unwrap(), owner: owner.into() }
}

#[test]
fn a_released_entry_still_takes_a_name_without_versions() {
    let mut fleet = Fleet::new();
    fleet.register("ann", "q", 1).unwrap();
    fleet.remove_models("ann", &["q"]).unwrap();
    let editor: Editor = serde_json::from_value(json!({"user": "bob", "is_admin": false})).unwrap();
    let (request, name) = (RequestId("old".into()), "q".parse().unwrap());
    let version = Box::new(adapter(2));
    let change = RegistryChange::Register { request, name, version, aliases: Vec::new(), editor };
    fleet.change_registry(change).unwrap();
    assert_eq!(shown(&fleet, "ann").owner, "bob");
}

#[test]
fn a_number_is_never_used_again_not_even_by_the_next_owner_of_the_name() {
    let mut fleet = Fleet::new();
    assert_eq!([1, 2].map(|blob| fleet.register("ann", "q", blob)), [Ok(1), Ok(2)]);
    fleet.remove_models("ann", &["q@2"]).unwrap();
    assert_eq!(fleet.number_of("q"), Ok(1));
    assert_eq!(fleet.register("ann", "q", 3), Ok(3));
    assert_refused(fleet.number_of("q@2"), "version 2 of model `q` was removed");
    assert_refused(fleet.number_of("q@4"), "has no version 4");

    fleet.set_alias("ann", "q", "prod", Some(1)).unwrap();
    fleet.set_alias("ann", "q", "prod", None).unwrap();
    fleet.remove_models("ann", &["q"]).unwrap();
    assert_refused(fleet.number_of("q"), "no model is registered as `q`");
    assert_eq!(lines(fleet.registry()), []);
    assert_refused(fleet.register("bob", "q", 4), "belongs to `ann`");
    fleet.change_registry(transfer("q", "bob")).unwrap();
    assert_refused(fleet.change_registry(transfer("none", "bob")), "no model is registered");
    assert_refused(fleet.register("ann", "q", 4), "belongs to `bob`");
    assert_eq!(fleet.register("root", "q", 4), Ok(4));
    let model = shown(&fleet, "ann");
    assert_eq!((model.owner.as_str(), model.can_change, model.history.len()), ("bob", false, 0));
    assert_eq!(fleet.register("bob", "other", 5), Ok(1));
}

#[test]
fn a_retried_request_adds_one_version_and_moves_no_alias_back() {
    let mut fleet = Fleet::new();
    assert_eq!(fleet.register_as("ann", "first", "q", &adapter(1), &["prod"]), Ok(1));
    // Equal weights in another request are another version.
    assert_eq!(fleet.register_as("ann", "second", "q", &adapter(1), &["prod"]), Ok(2));
    let before = fleet.registry().clone();
    fleet.wait(1_000);
    assert_eq!(fleet.register_as("ann", "first", "q", &adapter(1), &["prod"]), Ok(1));
    assert_eq!((fleet.registry(), fleet.number_of("q@prod")), (&before, Ok(2)));
}

#[test]
fn only_the_owner_and_admins_change_a_model() {
    let mut fleet = Fleet::new();
    fleet.register("ann", "q", 1).unwrap();
    fleet.set_alias("ann", "q", "prod", Some(1)).unwrap();
    // The leader has let both through, because they asked for the new name at the same time.
    assert_refused(fleet.register("bob", "q", 2), "belongs to `ann`");
    assert_eq!(fleet.register("root", "q", 3), Ok(2));
    for number in [Some(2), None] {
        assert_refused(fleet.set_alias("bob", "q", "prod", number), "belongs to `ann`");
    }
    assert_refused(fleet.remove_models("bob", &["q@2"]), "belongs to `ann`");
    let versions = vec![VersionId { name: "q".parse().unwrap(), number: 2 }];
    let logged = fleet.change_registry(RegistryChange::Remove { versions, editor: editor("bob") });
    assert_refused(logged, "belongs to `ann`");
    assert_eq!(["ann", "bob", "root"].map(|it| shown(&fleet, it).can_change), [true, false, true]);

    fleet.set_alias("root", "q", "prod", Some(2)).unwrap();
    fleet.remove_models("root", &["q@1"]).unwrap();
    assert_eq!(shown(&fleet, "bob").owner, "ann");
}

#[test]
fn the_history_has_each_real_move_of_an_alias_with_its_user_and_time() {
    let mut fleet = Fleet::new();
    fleet.register_as("ann", "first", "q", &adapter(1), &["prod"]).unwrap();
    fleet.register("ann", "q", 2).unwrap();
    for (user, number) in [("root", Some(2)), ("ann", Some(2)), ("ann", Some(1)), ("ann", None)] {
        fleet.wait(1_000);
        fleet.set_alias(user, "q", "prod", number).unwrap();
        assert_eq!(fleet.number_of("q@prod").ok(), number);
    }
    assert_refused(fleet.set_alias("ann", "q", "prod", None), "has no alias `prod`");
    assert_refused(fleet.set_alias("ann", "q", "prod", Some(3)), "has no version 3");
    assert_refused(fleet.set_alias("ann", "p", "prod", Some(1)), "no model is registered");
    let model = shown(&fleet, "bob");
    assert_eq!(
        Vec::from_iter(model.history.iter().map(|it| (it.from, it.to, &*it.user, it.at_ms))),
        [
            (Some(1), None, "ann", 5_000),
            (Some(2), Some(1), "ann", 4_000),
            (Some(1), Some(2), "root", 2_000),
            (None, Some(1), "ann", 1_000),
        ]
    );
    assert_eq!(
        (model.versions[0].created_ms, lines(fleet.registry())[0].updated_ms),
        (1_000, 5_000)
    );
}

#[test]
fn the_history_keeps_the_latest_moves() {
    let mut fleet = Fleet::new();
    assert_eq!([1, 2].map(|blob| fleet.register("ann", "q", blob)), [Ok(1), Ok(2)]);
    for turn in 0..=ALIAS_MOVES_MAX as u64 {
        fleet.set_alias("ann", "q", "prod", Some(1 + turn % 2)).unwrap();
    }
    let history = shown(&fleet, "ann").history;
    assert_eq!((history.len(), history.last().unwrap().from), (ALIAS_MOVES_MAX, Some(1)));
}

#[test]
fn one_alias_too_many_refuses_the_whole_registration() {
    let mut fleet = Fleet::new();
    let aliases = Vec::from_iter((0..ALIASES_PER_MODEL_MAX).map(|at| format!("a{at}")));
    let aliases = Vec::from_iter(aliases.iter().map(String::as_str));
    fleet.register_as("ann", "first", "q", &adapter(1), &aliases).unwrap();
    assert_refused(fleet.set_alias("ann", "q", "more", Some(1)), "at most 50 aliases");
    let check = |alias: &str| {
        let (name, aliases) = ("q".parse().unwrap(), [alias.parse().unwrap()]);
        fleet.registry().require_registrable(&name, &aliases, &editor("ann"))
    };
    assert_eq!(check("a0"), Ok(()));
    assert_refused(check("more"), "at most 50 aliases");
    let second = fleet.register_as("ann", "second", "q", &adapter(2), &["a0", "more"]);
    assert_refused(second, "at most 50 aliases");
    assert_eq!(fleet.register_as("ann", "third", "q", &adapter(2), &["a0"]), Ok(2));
}

#[test]
fn a_full_model_takes_a_version_after_a_removal() {
    let (mut fleet, version) = (Fleet::new(), adapter(1));
    for at in 0..VERSIONS_PER_MODEL_MAX {
        fleet.register_as("ann", &at.to_string(), "q", &version, &[]).unwrap();
    }
    assert_refused(fleet.register("ann", "q", 2), "which is the limit");
    assert_eq!(fleet.register_as("ann", "0", "q", &version, &[]), Ok(1), "a retry");
    fleet.remove_models("ann", &["q@7"]).unwrap();
    assert_eq!(fleet.register("ann", "q", 2), Ok(VERSIONS_PER_MODEL_MAX as u64 + 1));
}

#[test]
fn a_full_fleet_takes_only_names_that_it_has_used() {
    let (mut fleet, version) = (Fleet::new(), adapter(1));
    for at in 0..MODELS_MAX {
        fleet.register_as("ann", "first", &format!("m{at}"), &version, &[]).unwrap();
    }
    fleet.remove_models("ann", &["m0"]).unwrap();
    assert_refused(fleet.register("bob", "new", 2), "which is the limit");
    assert_eq!((fleet.register("ann", "m0", 2), fleet.register("ann", "m1", 2)), (Ok(2), Ok(2)));
}
