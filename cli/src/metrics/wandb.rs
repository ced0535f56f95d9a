//! Offline runs of Weights & Biases, which `wandb sync` uploads: `wandb_internal.Record` messages in
//! the log format of LevelDB.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crc::{CRC_32_ISO_HDLC, Crc};
use fleetune_shared::internal::JobDetails;
use fleetune_shared::recipe::remove_secrets;
use fleetune_shared::view::JobPhase;
use jiff::Timestamp;
use prost::{Message, Oneof};
use serde_json::{Map, Value};

use super::{Timed, scalars};

const CRC_32: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);
/// Size of a block. No frame crosses its end.
const BLOCK: usize = 32_768;
/// Bytes before the data of a frame: checksum, length and type.
const HEADER: usize = 7;

/// `wandb_internal.Record`.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    num: i64,
    #[prost(oneof = "Kind", tags = "2, 17, 18")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "2")]
    History(History),
    #[prost(message, tag = "17")]
    Run(Run),
    #[prost(message, tag = "18")]
    Exit(Exit),
}

#[derive(Clone, PartialEq, Message)]
struct History {
    #[prost(message, repeated, tag = "1")]
    item: Vec<Item>,
    #[prost(message, optional, tag = "2")]
    step: Option<Step>,
}

#[derive(Clone, PartialEq, Message)]
struct Step {
    #[prost(int64, tag = "1")]
    num: i64,
}

/// `HistoryItem` and `ConfigItem`, which have the same fields.
#[derive(Clone, PartialEq, Message)]
struct Item {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "16")]
    value_json: String,
}

#[derive(Clone, PartialEq, Message)]
struct Run {
    #[prost(string, tag = "1")]
    run_id: String,
    #[prost(string, tag = "3")]
    project: String,
    #[prost(message, optional, tag = "4")]
    config: Option<Config>,
    #[prost(string, tag = "6")]
    run_group: String,
    #[prost(string, tag = "8")]
    display_name: String,
    #[prost(string, tag = "9")]
    notes: String,
    #[prost(string, repeated, tag = "10")]
    tags: Vec<String>,
    #[prost(message, optional, tag = "17")]
    start_time: Option<Time>,
}

#[derive(Clone, PartialEq, Message)]
struct Config {
    #[prost(message, repeated, tag = "1")]
    update: Vec<Item>,
}

/// `google.protobuf.Timestamp`.
#[derive(Clone, PartialEq, Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}

#[derive(Clone, PartialEq, Message)]
struct Exit {
    #[prost(int32, tag = "1")]
    exit_code: i32,
    #[prost(int32, tag = "2")]
    runtime: i32,
}

/// Returns the id of a job's run. The time tells the jobs of two fleets apart.
pub(super) fn run_id(job: &JobDetails) -> String {
    format!("job{}-{:x}", job.id, job.submitted_ms)
}

/// Returns the exit code of a job's run, if the job has ended.
pub(super) fn exit_code(job: &JobDetails) -> Option<i32> {
    job.phase.is_final().then(|| i32::from(job.phase != JobPhase::Succeeded))
}

/// Writes an offline run to `folder` and returns its path.
pub(crate) fn offline_run(
    folder: &Path,
    job: &JobDetails,
    steps: &[Timed<'_>],
) -> io::Result<PathBuf> {
    let start_ms = job.started_ms.unwrap_or(job.submitted_ms);
    let id = run_id(job);
    let start = Timestamp::from_millisecond(start_ms.cast_signed()).unwrap_or_default();
    let path = folder.join(format!("offline-run-{}-{id}", start.strftime("%Y%m%d_%H%M%S")));
    let records = records(job, &public_keys(&job.recipe_json)?, &id, start_ms, steps);
    fs::create_dir_all(path.join("files"))?;
    fs::write(path.join(format!("run-{id}.wandb")), log(&records))?;
    Ok(path)
}

/// Returns the keys of a recipe without its secrets, such as the URLs of `notify`.
pub(super) fn public_keys(recipe_json: &str) -> serde_json::Result<Map<String, Value>> {
    // Merges and evaluations have no recipe.
    if recipe_json.is_empty() {
        return Ok(Map::new());
    }
    let mut recipe: Map<String, Value> = serde_json::from_str(recipe_json)?;
    remove_secrets(&mut recipe);
    Ok(recipe)
}

fn records(
    job: &JobDetails,
    recipe: &Map<String, Value>,
    id: &str,
    start_ms: u64,
    steps: &[Timed<'_>],
) -> Vec<Kind> {
    let item =
        |key: &str, value: &Value| Item { key: key.to_owned(), value_json: value.to_string() };
    let config = recipe.iter().map(|(key, value)| item(key, value)).collect();
    let run = Run {
        run_id: id.to_owned(),
        project: "fleetune".to_owned(),
        config: Some(Config { update: config }),
        run_group: job.sweep.clone().unwrap_or_default(),
        display_name: job.name.clone(),
        notes: job.annotation.note.clone(),
        tags: job.annotation.tags.iter().cloned().collect(),
        start_time: Some(Time {
            seconds: (start_ms / 1000).cast_signed(),
            nanos: (start_ms % 1000) as i32 * 1_000_000,
        }),
    };
    let kind = job.kind();
    let history = |(at_ms, metrics): &Timed<'_>| {
        let seconds = |ms: u64| (ms as f64 / 1e3).into();
        let own = [
            ("_timestamp", seconds(*at_ms)),
            ("_runtime", seconds(at_ms.saturating_sub(start_ms))),
            ("_step", metrics.step.into()),
            ("train/global_step", metrics.step.into()),
        ];
        let own = own.iter().map(|(key, value)| item(key, value));
        let all = own.chain(scalars(kind, metrics).map(|(key, value)| item(&key, &value.into())));
        let step = Some(Step { num: metrics.step.cast_signed() });
        Kind::History(History { item: all.collect(), step })
    };
    let mut records = vec![Kind::Run(run)];
    records.extend(steps.iter().map(history));
    if let Some((ended_ms, exit_code)) = job.ended_ms.zip(exit_code(job)) {
        let runtime = (ended_ms.saturating_sub(start_ms) / 1000) as i32;
        records.push(Kind::Exit(Exit { exit_code, runtime }));
    }
    records
}

/// Returns the file with these records.
fn log(records: &[Kind]) -> Vec<u8> {
    let mut file = b":W&B\xe1\xbe\x00".to_vec();
    for (num, kind) in (1..).zip(records) {
        let record = Record { num, kind: Some(kind.clone()) }.encode_to_vec();
        append(&mut file, &record);
    }
    file
}

/// Appends a record in one frame or several.
fn append(file: &mut Vec<u8>, record: &[u8]) {
    const FULL: u8 = 1;
    const FIRST: u8 = 2;
    const MIDDLE: u8 = 3;
    const LAST: u8 = 4;
    let (mut rest, mut is_first) = (record, true);
    loop {
        let left = BLOCK - file.len() % BLOCK;
        if left < HEADER {
            file.resize(file.len() + left, 0);
            continue;
        }
        let (data, after) = rest.split_at(rest.len().min(left - HEADER));
        let kind = match (is_first, after.is_empty()) {
            (true, true) => FULL,
            (true, false) => FIRST,
            (false, false) => MIDDLE,
            (false, true) => LAST,
        };
        let mut crc = CRC_32.digest();
        crc.update(&[kind]);
        crc.update(data);
        file.extend(crc.finalize().to_le_bytes());
        file.extend((data.len() as u16).to_le_bytes());
        file.push(kind);
        file.extend(data);
        if after.is_empty() {
            return;
        }
        (rest, is_first) = (after, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_records_are_split_at_blocks() {
        let mut file = vec![0; 7];
        append(&mut file, &[1; 70_000]);
        assert_eq!(file[13], 2, "first");
        assert_eq!(file[BLOCK + 6], 3, "middle");
        assert_eq!(file[2 * BLOCK + 6], 4, "last");
        assert_eq!(file.len(), 7 + 70_000 + 3 * HEADER);
    }

    #[test]
    fn receivers_of_notifications_are_left_out() {
        let recipe = r#"{"notify":"a","r":4,"sweep":{"parameters":{"notify":["b"],"seed":[1]}}}"#;
        let public = Value::Object(public_keys(recipe).unwrap()).to_string();
        assert_eq!(public, r#"{"r":4,"sweep":{"parameters":{"seed":[1]}}}"#);
    }
}
