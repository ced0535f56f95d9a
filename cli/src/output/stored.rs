//! Stored bytes by user and kind, and the checkpoints of pruned trials.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use fleetune_shared::stored_bytes::{StoredBytes, StoredKind};
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile, ByteSize, JobId};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::{
    Field, Section, Show, Style, Table, iso, local_time, sanitize_line, shortened, to_json,
};

type Kinds = BTreeMap<StoredKind, ByteSize>;

fn total(kinds: &Kinds) -> ByteSize {
    ByteSize(kinds.values().map(|bytes| bytes.0).fold(0, u64::saturating_add))
}

/// Stored bytes by user and kind.
pub(crate) struct StoredTable(pub(crate) StoredBytes);

impl StoredTable {
    /// Returns the users, the one with the most bytes first.
    fn users(&self) -> Vec<(&String, &Kinds)> {
        let mut users: Vec<_> = self.0.users.iter().collect();
        users.sort_by_key(|(_, kinds)| Reverse(total(kinds)));
        users
    }
}

impl Show for StoredTable {
    fn table(&self, style: Style) -> String {
        let all = self.0.kinds();
        let headings: Vec<String> = all.keys().map(|kind| format!(">{}", kind.as_str())).collect();
        let mut columns = vec!["user", ">total"];
        columns.extend(headings.iter().map(String::as_str));
        let mut table = Table::new(style, &columns);
        let mut add = |name: String, kinds: &Kinds| {
            let mut row = vec![Field::from(name), Field::from(total(kinds).to_string())];
            let sizes = all.keys().map(|kind| kinds.get(kind).copied().unwrap_or_default());
            row.extend(sizes.map(|bytes| Field::from(bytes.to_string())));
            table.row_of(row);
        };
        for (user, kinds) in self.users() {
            add(if user.is_empty() { "–".into() } else { sanitize_line(user) }, kinds);
        }
        if self.0.users.len() > 1 {
            add("all users".into(), &all);
        }
        let rule = "a shared file counts once: in its first column, for the user of its oldest job";
        if all.is_empty() {
            table.text("no files")
        } else {
            format!("{}\n\n{rule}", table.text(""))
        }
    }

    fn json(&self) -> Value {
        let users = self.users().into_iter().map(|(user, kinds)| UserJson {
            user,
            bytes: total(kinds).0,
            kinds,
        });
        let kinds = self.0.kinds();
        to_json(&StoredJson { bytes: total(&kinds).0, kinds, users: users.collect() })
    }

    fn quiet(&self) -> String {
        total(&self.0.kinds()).0.to_string()
    }
}

/// Pruned trials. Those without a stored checkpoint are not shown.
pub(crate) struct PrunedList(pub(crate) Vec<JobView>);

impl PrunedList {
    fn stored(&self) -> impl Iterator<Item = (&JobView, &Artifact)> {
        self.0.iter().filter_map(|job| Some((job, job.checkpoint.as_ref()?)))
    }
}

/// Says how much the files take if some are identical, and so are stored once.
fn sharing<'a>(files: impl Iterator<Item = &'a ArtifactFile>) -> Option<String> {
    let mut listed = 0;
    let mut blobs = HashMap::new();
    for file in files {
        listed += file.bytes.0;
        blobs.insert(file.blob, file.bytes.0);
    }
    let stored: u64 = blobs.values().sum();
    (stored < listed).then(|| {
        format!(
            "some files are shared: these {} take {} on disk, and other jobs may need a part of that",
            ByteSize(listed),
            ByteSize(stored)
        )
    })
}

impl Show for PrunedList {
    fn table(&self, style: Style) -> String {
        let mut table = Table::new(style, &["job", "name", "?>step", ">size", "??ended"]);
        for (job, checkpoint) in self.stored() {
            table.row([
                job.id.to_string().into(),
                shortened(&sanitize_line(&job.name), 28).into(),
                checkpoint.step.to_string().into(),
                checkpoint.bytes().to_string().into(),
                job.ended_ms.map_or_else(String::new, local_time).into(),
            ]);
        }
        let text = table.text("no checkpoints of pruned trials");
        match sharing(self.stored().flat_map(|(_, checkpoint)| &checkpoint.files)) {
            Some(note) => format!("{text}\n\n{note}"),
            None => text,
        }
    }

    fn json(&self) -> Value {
        let rows = self.stored().map(|(job, checkpoint)| PrunedJson {
            job: job.id,
            name: &job.name,
            step: checkpoint.step,
            bytes: checkpoint.bytes().0,
            ended: job.ended_ms.map(iso),
        });
        to_json(&Vec::from_iter(rows))
    }

    fn quiet(&self) -> String {
        self.stored().map(|(job, _)| job.id.to_string()).collect::<Vec<_>>().join("\n")
    }
}

pub(crate) const STORED_BYTES: Section = Section::of::<StoredJson<'_>>("### Stored bytes");
pub(crate) const PRUNED: Section =
    Section::of::<PrunedJson<'_>>("### Checkpoints of pruned trials");

/// `coordinator du --by-user` prints one object.
#[derive(Serialize, JsonSchema)]
struct StoredJson<'a> {
    /// The size of all files.
    bytes: u64,
    /// The bytes of those among `results`, `models`, `data`, `uploads`, `checkpoints`, `pruned` and
    /// `logs` that have files.
    #[schemars(with = "Value")]
    kinds: Kinds,
    users: Vec<UserJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct UserJson<'a> {
    /// `user`, `bytes`, `kinds`: The same for each user, the largest first.
    user: &'a str,
    bytes: u64,
    #[schemars(with = "Value")]
    kinds: &'a Kinds,
}

/// `adapters list --pruned` prints a list.
#[derive(Serialize, JsonSchema)]
struct PrunedJson<'a> {
    /// `job`, `name`, `ended`: The trial's job, and the time at which it was pruned.
    job: JobId,
    name: &'a str,
    /// `step`, `bytes`: The step and the size of its checkpoint, with the files that it shares.
    step: u64,
    bytes: u64,
    ended: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_largest_user_is_first_and_the_sums_agree() {
        let mut stored = StoredBytes::default();
        stored.add("ann", StoredKind::Results, ByteSize(1));
        stored.add("bob", StoredKind::Results, ByteSize(2));
        stored.add("bob", StoredKind::Pruned, ByteSize(4));
        let stored = StoredTable(stored);
        let json = stored.json();
        assert_eq!(json["kinds"], json!({"results": 3, "pruned": 4}));
        assert_eq!((&json["bytes"], &json["users"][0]["user"]), (&json!(7), &json!("bob")));
        let table = stored.table(Style::PLAIN);
        let last: Vec<_> = table.lines().nth(3).unwrap().split_whitespace().collect();
        assert_eq!(last.join(" "), "all users 7 B 3 B 4 B");
    }

    #[test]
    fn the_list_of_checkpoints_says_if_files_are_shared() {
        let file = |blob| ArtifactFile {
            name: "weights".to_owned().try_into().unwrap(),
            blob: fleetune_shared::BlobHash([blob; 32]),
            bytes: ByteSize(10),
        };
        assert_eq!(sharing([1, 2].map(file).iter()), None);
        assert!(sharing([1, 2, 1].map(file).iter()).unwrap().contains("these 30 B take 20 B"));
    }
}
