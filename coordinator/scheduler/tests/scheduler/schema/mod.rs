//! The stored schema of entries and snapshots. The folder `schema` of this crate has a file for each
//! protocol number, with the lines that the number has added.

mod source;
mod walk;

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs};

use fleetune_shared::protocol::PROTOCOL;

/// Lines of releases that the module `stored` converts, each with the line that reads its data now.
const CONVERTED: [(&str, &str); 6] = [
    (
        r#"Command #tag = "command" #rename_all = "snake_case" #deny_unknown_fields"#,
        r#"Command #rename_all = "snake_case" #deny_unknown_fields"#,
    ),
    ("Entry.command: Command", "ReleasedEntry.command: Command #deserialize_with"),
    (
        "Entry.operation: Option<Operation> #default #skip_serializing_if",
        "ReleasedEntry.operation: Option<Operation>",
    ),
    (
        "State.register_stages: OrdMap<String, StoredRegisterStage> #skip_serializing_if",
        "Snapshot.register_stages: BTreeMap<String, StoredRegisterStage> #default",
    ),
    ("SweepSpec.recipe: RecipeFile #deserialize_with", "SweepSpec.recipe: RecipeKeys #with"),
    ("Work::train.recipe: Box<Recipe>", "Work::train.recipe: Box<Recipe> #with"),
];

/// Lines of releases whose data is dropped as it is read: the average speeds of finished jobs.
const DROPPED: [&str; 9] = [
    "Agent.speed: u64 #default",
    "Consequences.speed: Option<(GpuFamily, EstimateKey, Speed)>",
    "Entry.estimate_key: EstimateKey #flatten",
    "Entry.family: GpuFamily",
    "Entry.speed: Speed",
    "Speed #transparent",
    "Speed.0: u64",
    "State.speeds: CloneOnWrite<ThroughputStats>",
    r#"ThroughputStats #from = "Vec<Entry>" #into = "Vec<Entry>""#,
];

#[test]
fn the_stored_schema_loses_nothing_and_grows_only_with_its_number() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("schema");
    let own_file = folder.join(format!("{PROTOCOL}.txt"));
    let (mut added, mut recorded) = (walk::read(&source::files()), BTreeSet::new());
    for entry in fs::read_dir(&folder).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        if path == own_file {
            recorded.extend(text.lines().map(str::to_owned));
            continue;
        }
        for line in text.lines().filter(|line| !DROPPED.contains(line)) {
            let reader = CONVERTED.iter().find(|(old, _)| *old == line).map_or(line, |it| it.1);
            assert!(added.remove(reader), "stored data has `{line}`, which is gone or changed");
        }
    }
    if env::var_os("FLEETUNE_FREEZE").is_some() {
        let text: String = added.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
        fs::write(own_file, text).unwrap();
        return;
    }
    let changed = Vec::from_iter(added.symmetric_difference(&recorded));
    assert!(
        changed.is_empty(),
        "the stored schema has changed: {changed:#?}\nRaise `PROTOCOL` if a release has the number \
         {PROTOCOL}, and then run this test with FLEETUNE_FREEZE=1"
    );
}
