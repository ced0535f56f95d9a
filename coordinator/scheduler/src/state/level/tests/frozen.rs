//! The schema of each level equals its file in `levels`. A line of the schema has the level that the
//! table gives to JSON with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::json;

use super::super::{ADDITIONS, LEVEL, LEVELS, pattern, release_of};
use super::schema::{self, Place, Schema};
use super::{assume, source};
use crate::state::Addition;
use crate::state::jobs::stored_spec::OwnKeys;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Lines of a schema with their levels.
type Levels = BTreeMap<String, u32>;

fn path(level: u32) -> String {
    format!("{}/levels/{level}.txt", env!("CARGO_MANIFEST_DIR"))
}

fn level(json: &str) -> u32 {
    Addition::level_of(Addition::newest("", json, None))
}

/// Returns the place with the lowest level, since a pattern must cover all places of its line.
fn lowest(places: &[Place]) -> (u32, &Place) {
    places.iter().map(|place| (level(&place.json()), place)).min_by_key(|it| it.0).unwrap()
}

fn levels(schema: &Schema) -> Levels {
    schema.iter().map(|(line, places)| (line.clone(), lowest(places).0)).collect()
}

/// Returns a pattern that also matches the other places of the same type.
fn suggestion(Place { path, .. }: &Place) -> String {
    let path = path.replace(".specs.", ".spec.");
    let start = [".recipe.", ".model.", ".spec."].iter().find_map(|key| path.rfind(key));
    let last_two = path.rmatch_indices('.').nth(1).map_or(0, |(at, _)| at);
    path[start.unwrap_or(last_two) + 1..].into()
}

/// Returns the differences from the frozen lines, each with its remedy. New lines may have the level
/// `open`.
fn faults(schema: &Schema, frozen: &Levels, open: Option<u32>) -> Vec<String> {
    let gone = frozen.keys().filter(|line| !schema.contains_key(*line));
    let mut faults: Vec<_> =
        gone.map(|line| format!("`{line}` is gone or changed: restore it")).collect();
    for (line, places) in schema {
        let (found, place) = lowest(places);
        let fault = match frozen.get(line) {
            Some(&expected) if found != expected => {
                format!("has level {found}, expected {expected}: correct the pattern")
            }
            None if Some(found) != open => {
                format!("is new: add {:?} to the level of this version", suggestion(place))
            }
            _ if place.always_in.as_ref().is_some_and(|parent| level(parent) < found) => {
                "is written even if it is unused: give it `skip_serializing_if`".into()
            }
            _ => continue,
        };
        faults.push(format!("`{line}` {fault}"));
    }
    faults
}

#[test]
fn the_schema_of_each_level_is_frozen() {
    let schema = schema::read(&source::files());
    let open = (LEVELS.last().unwrap().version == VERSION).then_some(LEVEL);
    let mut frozen = Levels::new();
    for level in (1..=LEVEL).filter(|level| Some(*level) != open) {
        let text = fs::read_to_string(path(level)).unwrap();
        frozen.extend(text.lines().map(|line| (line.into(), level)));
    }
    let faults = faults(&schema, &frozen, open).join("\n");
    assert!(
        faults.is_empty(),
        "older coordinators and agents would misread this version:\n{faults}\nThe levels are in \
         state/level/table.rs of the scheduler, and those of recipe keys in their rows; see \
         docs/contributing/compatibility.md."
    );
    if let Some(open) = open {
        let lines = levels(&schema).into_iter().filter(|(_, level)| *level == open);
        let text: String = lines.map(|(line, _)| line + "\n").collect();
        if std::env::var_os("FLEETUNE_FREEZE").is_some() {
            fs::write(path(open), &text).unwrap();
        }
        assert!(
            fs::read_to_string(path(open)).is_ok_and(|frozen| frozen == text),
            "level {open} has changed. If {VERSION} is released, begin a new version and level; \
             else run this test with FLEETUNE_FREEZE=1"
        );
    }
}

#[test]
fn the_table_names_existing_versions_and_keys() {
    let versions: Vec<_> = LEVELS.iter().map(|it| release_of(it.version).unwrap()).collect();
    assert!(versions.last().copied() <= release_of(VERSION), "raise the version in Cargo.toml");
    assert!(versions.is_sorted_by(|a, b| a < b), "a new level needs a new version");
    assert!(
        LEVELS[1..].iter().all(|level| level.patterns().next().is_some()),
        "begin a level with its first addition: an empty one keeps older coordinators from \
         joining and from restoring backups, although they could read everything"
    );
    let schema = schema::read(&source::files());
    let documents: BTreeSet<_> = schema.values().flatten().map(Place::json).collect();
    let documents = documents.iter().map(|json| serde_json::from_str(json).unwrap());
    let documents = serde_json::Value::Array(documents.collect());
    for condition in ADDITIONS.iter().flat_map(|(it, _)| it.pattern.split(pattern::AND)) {
        let key = condition.split('=').next().unwrap();
        assert!(pattern::occurs(key, &documents), "`{key}` occurs in no entry or snapshot");
        assert!(
            is_common(condition),
            "placement does not see `{condition}`; add a new key instead"
        );
    }
}

/// Returns whether a condition reads only the part of a job that similar jobs share.
fn is_common(condition: &str) -> bool {
    let Some(condition) = condition.strip_prefix("recipe.") else { return true };
    let (key, value) = condition.split_once('=').unwrap_or((condition, ""));
    let is_own = |keys| serde_json::from_value::<OwnKeys>(keys).is_ok();
    !is_own(json!({key: null}))
        && (value.is_empty() || !is_own(json!({"hyperparameters": [[key, 2]]})))
}

#[test]
fn values_that_each_job_stores_itself_cannot_have_a_level() {
    let conditions = ["recipe.seed", "recipe.beta=2.0", "recipe.beta", "recipe.optim=sgd"];
    assert_eq!(conditions.map(is_common), [false, false, true, true]);
}

#[test]
#[ignore = "slow"]
fn additions_to_the_source_fail_until_they_have_their_level() {
    const FIELD: &str = "\n #[serde(skip_serializing_if = \"Option::is_none\")] probe: Option<u8>,";
    let additions = [
        ("pub struct RecipeKeys {", FIELD, "recipe.probe"),
        ("pub struct Experts {", FIELD, "model.features.experts.probe"),
        ("pub struct JobSpec {", FIELD, "spec.probe"),
        ("pub struct Entry {", FIELD, "entry.probe"),
        ("pub struct State {", FIELD, "snapshot.probe"),
        ("pub enum OptimName {", "\n ProbeTwo,", "recipe.optim=probe_two"),
        ("pub enum Command {", "\n Probe { job: JobId },", "command.command=probe"),
        ("kind(&[\"json\"", ", \"probe\"", "recipe.rewards=probe"),
    ];
    assume(&[]);
    let mut files = source::files();
    let frozen = levels(&schema::read(&files));
    let mut edit = |edits: &[(&str, &str)]| {
        for (after, new) in edits {
            let file = files.iter_mut().find(|file| file.text.contains(after)).unwrap();
            file.text = file.text.replace(after, &format!("{after}{new}"));
        }
        schema::read(&files)
    };
    let faults = |schema: &Schema| faults(schema, &frozen, Some(2)).join("\n");
    let schema = edit(&additions.map(|(after, new, _)| (after, new)));
    let (found, patterns) = (faults(&schema), additions.map(|(.., pattern)| pattern));
    for pattern in patterns {
        assert!(found.contains(&format!("is new: add {pattern:?}")), "{pattern}: {found}");
    }
    assume(&[&patterns]);
    // A kind of reward is a kind of scorer too.
    let scorer = "recipe.scorers=probe";
    assert!(faults(&schema).contains(&format!("is new: add {scorer:?}")));
    assume(&[&[&patterns[..], &[scorer]].concat()]);
    assert_eq!(faults(&schema), "");

    assume(&[&["model.probe", "recipe.seed"]]);
    let changed_type = ("pub struct Attempt(pub u32", ", u8");
    let renamed = ("pub enum SweepStrategy {", "\n #[serde(rename = \"all\")]");
    let found =
        faults(&edit(&[("pub struct ModelSpec {", "\n probe: u8,"), changed_type, renamed]));
    for fault in ["even if it is unused", "level 2, expected 1", "Attempt.1", "grid` is gone"] {
        assert!(found.contains(fault), "{fault}: {found}");
    }
}
