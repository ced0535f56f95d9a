//! Offline runs of Weights & Biases, which `wandb sync` uploads: `wandb_internal.Record` messages in
//! the log format of LevelDB.
//!
//! `wandb sync` sends a whole file, and the server stores each row of the history under its position.
//! So a later export keeps the rows that are still right, and replaces the records around them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crc::{CRC_32_ISO_HDLC, Crc};
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::remove_secrets;
use fleetune_shared::view::JobView;
use jiff::Timestamp;
use prost::{Message, Oneof};
use serde_json::{Map, Value};

use super::points::{Course, Logged, Point, count_logged, fingerprint, points};

const CRC_32: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);
/// Size of a block. No frame crosses its end.
const BLOCK: usize = 32_768;
/// Bytes before the data of a frame: checksum, length and type.
const HEADER: usize = 7;
/// Types of frames: a whole record, or a part of one.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// First bytes of a file.
const MAGIC: &[u8] = b":W&B\xe1\xbe\x00";
/// Keys of a row of the history that are no metrics.
const OWN_KEYS: [&str; 4] = ["_timestamp", "_runtime", "_step", "train/global_step"];

/// `wandb_internal.Record`.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    num: i64,
    #[prost(oneof = "Kind", tags = "2, 3, 17, 18, 23")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "2")]
    History(History),
    #[prost(message, tag = "3")]
    Summary(Updates),
    #[prost(message, tag = "17")]
    Run(Run),
    #[prost(message, tag = "18")]
    Exit(Exit),
    /// With an exit code other than 0, the run is shown as preempted and not as failed.
    #[prost(message, tag = "23")]
    Preempting(Preempting),
}

#[derive(Clone, PartialEq, Message)]
struct Preempting {}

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

/// `HistoryItem`, `SummaryItem` and `ConfigItem`, which have the same fields.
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
    #[prost(string, tag = "2")]
    entity: String,
    #[prost(string, tag = "3")]
    project: String,
    #[prost(message, optional, tag = "4")]
    config: Option<Updates>,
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

/// `ConfigRecord` and `SummaryRecord`.
#[derive(Clone, PartialEq, Message)]
struct Updates {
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

impl Item {
    fn new(key: &str, value: &Value) -> Self {
        Self { key: key.to_owned(), value_json: value.to_string() }
    }

    /// Returns the value; NaN if it is no number.
    fn number(&self) -> f64 {
        self.value_json.parse().unwrap_or(f64::NAN)
    }
}

impl History {
    fn new(point: &Point, at_ms: u64, start_ms: u64) -> Self {
        let seconds = |ms: u64| Value::from(ms as f64 / 1e3);
        let step = Value::from(point.step);
        let own = [seconds(at_ms), seconds(at_ms.saturating_sub(start_ms)), step.clone(), step];
        let own = OWN_KEYS.iter().zip(&own).map(|(key, value)| Item::new(key, value));
        let values = point.values.iter().map(|(key, value)| Item::new(key, &Value::from(*value)));
        let step = Some(Step { num: point.step.cast_signed() });
        Self { item: own.chain(values).collect(), step }
    }

    fn logged(&self) -> Logged {
        let time = self.item.iter().find(|it| it.key == OWN_KEYS[0]);
        let values = self.item.iter().filter(|it| !OWN_KEYS.contains(&it.key.as_str()));
        Logged {
            step: self.step.as_ref().map_or(0, |it| it.num.cast_unsigned()),
            at_ms: time.map_or(0, |it| (it.number() * 1e3).round() as u64),
            fingerprint: fingerprint(values.map(|it| (it.key.as_str(), it.number()))),
        }
    }
}

/// Returns the project of all runs.
pub(super) fn project() -> String {
    let named = std::env::var("WANDB_PROJECT").ok().filter(|name| !name.is_empty());
    named.unwrap_or_else(|| "fleetune".to_owned())
}

/// Returns the id of a job's run. The time tells the jobs of two fleets apart.
pub(super) fn run_id(job: &JobView) -> String {
    format!("job{}-{:x}", job.id, job.submitted_ms)
}

/// Returns the exit code of a job's run, if the job has ended. It is that of `job wait`.
pub(super) fn exit_code(job: &JobView) -> Option<i32> {
    job.ending().map(|ending| i32::from(!ending.is_success()))
}

/// Writes the offline run of a job in `folder`, or brings it up to date. Returns its path.
pub(crate) fn offline_run(folder: &Path, job: &JobView, course: Course<'_>) -> io::Result<PathBuf> {
    let recipe = public_keys(&job.recipe_json)?;
    let config = recipe.iter().map(|(key, value)| Item::new(key, value)).collect();
    let run = Run {
        run_id: run_id(job),
        entity: std::env::var("WANDB_ENTITY").unwrap_or_default(),
        project: project(),
        config: Some(Updates { update: config }),
        run_group: job.sweep.clone().unwrap_or_default(),
        display_name: job.name.clone(),
        notes: job.annotation.note.clone(),
        tags: job.annotation.tags.iter().cloned().collect(),
        start_time: Some(Time {
            seconds: (course.start_ms / 1000).cast_signed(),
            nanos: (course.start_ms % 1000) as i32 * 1_000_000,
        }),
    };
    write_run(folder, run, course, exit_code(job))
}

fn write_run(
    folder: &Path,
    run: Run,
    course: Course<'_>,
    exit_code: Option<i32>,
) -> io::Result<PathBuf> {
    let path = run_folder(folder, &run.run_id, course.start_ms)?;
    fs::create_dir_all(path.join("files"))?;
    let file = path.join(format!("run-{}.wandb", run.run_id));
    let earlier = or_default_if_absent(fs::read(&file))?;
    let bytes = log(records(run, history(rows_in(&earlier), course), course, exit_code));
    if bytes != earlier {
        // `wandb sync` skips a file with this marker, and may be reading the earlier one.
        or_default_if_absent(fs::remove_file(file.with_extension("wandb.synced")))?;
        let new = file.with_extension("tmp");
        fs::write(&new, bytes)?;
        fs::rename(&new, &file)?;
    }
    Ok(path)
}

fn or_default_if_absent<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

/// Returns the folder of a run. That of an export from before the job's start has another time.
fn run_folder(folder: &Path, id: &str, start_ms: u64) -> io::Result<PathBuf> {
    let start = Timestamp::from_millisecond(start_ms.cast_signed()).unwrap_or_default();
    let path = folder.join(format!("offline-run-{}-{id}", start.strftime("%Y%m%d_%H%M%S")));
    if path.try_exists()? {
        return Ok(path);
    }
    fs::create_dir_all(folder)?;
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        if text.starts_with("offline-run-") && text.ends_with(&format!("-{id}")) {
            return Ok(folder.join(&name));
        }
    }
    Ok(path)
}

/// Returns the keys of a recipe without its secrets, such as the URLs of `notify`, and without
/// the keys that no user wrote.
pub(super) fn public_keys(recipe_json: &str) -> serde_json::Result<Map<String, Value>> {
    // Merges and evaluations have no recipe.
    if recipe_json.is_empty() {
        return Ok(Map::new());
    }
    let mut recipe: Map<String, Value> = serde_json::from_str(recipe_json)?;
    remove_secrets(&mut recipe);
    recipe.retain(|name, _| !Key::named(name).is_some_and(Key::is_internal));
    Ok(recipe)
}

/// Returns a row for each point, beginning with those of `rows` that are still right.
fn history(mut rows: Vec<History>, course: Course<'_>) -> Vec<History> {
    let logged = Vec::from_iter(rows.iter().map(History::logged));
    let points = points(course.kind, course.steps);
    let kept = count_logged(&logged, &points);
    let times = course.times(logged[..kept].last(), points.len() - kept);
    rows.truncate(kept);
    let new = points[kept..].iter().zip(times);
    rows.extend(new.map(|(point, at_ms)| History::new(point, at_ms, course.start_ms)));
    rows
}

/// Returns all records of a run. Without an exit code, it ends as preempted after its last row.
fn records(run: Run, rows: Vec<History>, course: Course<'_>, exit_code: Option<i32>) -> Vec<Kind> {
    // `wandb sync` derives no summary from the history.
    let items = rows.iter().flat_map(|row| &row.item);
    let latest = BTreeMap::from_iter(items.map(|item| (item.key.as_str(), item)));
    let summary = Updates { update: latest.into_values().cloned().collect() };
    let end_ms = match exit_code {
        Some(_) => course.end_ms,
        None => rows.last().map_or(0, |row| row.logged().at_ms),
    };
    let runtime = (end_ms.saturating_sub(course.start_ms) / 1000) as i32;
    let mut records = vec![Kind::Run(run)];
    records.extend(rows.into_iter().map(Kind::History));
    records.push(Kind::Summary(summary));
    if exit_code.is_none() {
        records.push(Kind::Preempting(Preempting {}));
    }
    records.push(Kind::Exit(Exit { exit_code: exit_code.unwrap_or(1), runtime }));
    records
}

/// Returns the file with these records.
fn log(records: Vec<Kind>) -> Vec<u8> {
    let mut file = MAGIC.to_vec();
    for (num, kind) in (1..).zip(records) {
        append(&mut file, &Record { num, kind: Some(kind) }.encode_to_vec());
    }
    file
}

/// Returns the history in a file, as far as it can be read.
fn rows_in(file: &[u8]) -> Vec<History> {
    let row = |record| match record {
        Kind::History(row) => Some(row),
        _ => None,
    };
    records_in(file).into_iter().filter_map(row).collect()
}

/// Returns the records of a file, up to its first damaged frame.
fn records_in(file: &[u8]) -> Vec<Kind> {
    let (mut records, mut record, mut at) = (Vec::new(), Vec::<u8>::new(), MAGIC.len());
    while let Some(&[a, b, c, d, low, high, kind]) = file.get(at..at + HEADER) {
        let end = at + HEADER + usize::from(u16::from_le_bytes([low, high]));
        let data = file.get(at + HEADER..end);
        let Some(data) = data.filter(|data| checksum(kind, data) == [a, b, c, d]) else { break };
        record.extend(data);
        if matches!(kind, FULL | LAST) {
            records.extend(Record::decode(record.as_slice()).ok().and_then(|it| it.kind));
            record.clear();
        }
        let left = BLOCK - end % BLOCK;
        at = if left < HEADER { end + left } else { end };
    }
    records
}

fn checksum(kind: u8, data: &[u8]) -> [u8; 4] {
    let mut crc = CRC_32.digest();
    crc.update(&[kind]);
    crc.update(data);
    crc.finalize().to_le_bytes()
}

/// Appends a record in one frame or several.
fn append(file: &mut Vec<u8>, record: &[u8]) {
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
        file.extend(checksum(kind, data));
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
    use crate::metrics::points::tests::{course, steps};

    /// Exports a run, and returns the path of its file and its records.
    fn export(folder: &Path, course: Course<'_>, exit_code: Option<i32>) -> (PathBuf, Vec<Kind>) {
        let run = Run { run_id: "job1-a".into(), ..Run::default() };
        let file = write_run(folder, run, course, exit_code).unwrap().join("run-job1-a.wandb");
        let records = records_in(&fs::read(&file).unwrap());
        (file, records)
    }

    #[test]
    fn a_later_export_keeps_the_rows_and_is_synced_again() {
        let (folder, mut steps) = (tempfile::tempdir().unwrap(), steps(7));
        let folder = folder.path();
        steps[1].grad_norm = f64::INFINITY;
        let (queued, _) = export(folder, Course { start_ms: 0, ..course(&[], 500) }, None);
        let (file, first) = export(folder, course(&steps[..4], 5000), None);
        assert_eq!(file, queued);
        let ending =
            [Kind::Preempting(Preempting {}), Kind::Exit(Exit { exit_code: 1, runtime: 4 })];
        assert!(first[6..] == ending);

        let marker = file.with_file_name("run-job1-a.wandb.synced");
        fs::write(&marker, "").unwrap();
        export(folder, course(&steps[..4], 6000), None);
        assert!(marker.exists());

        // The job went back to its checkpoint at step 3.
        steps[3].loss = 9.0;
        let (_, second) = export(folder, course(&steps, 12_000), Some(0));
        assert!(!marker.exists() && second[..4] == first[..4]);
        let rows = rows_in(&fs::read(&file).unwrap());
        let seconds = Vec::from_iter(rows.iter().map(|row| row.logged().at_ms / 1000));
        assert_eq!(seconds, [2, 3, 4, 6, 8, 10, 12]);
        assert!(rows[3].item.contains(&Item::new("train/loss", &Value::from(9.0))));
        let [Kind::Summary(summary), Kind::Exit(exit)] = &second[8..] else { panic!("no ending") };
        assert_eq!(*exit, Exit { exit_code: 0, runtime: 11 });
        for (key, value) in [("train/loss", 1.0 / 7.0), ("eval/loss", 0.25)] {
            assert!(summary.update.contains(&Item::new(key, &Value::from(value))), "{key}");
        }
    }

    #[test]
    fn records_are_read_back_wherever_a_block_or_the_file_ends() {
        let noted = |length| Kind::Run(Run { notes: "a".repeat(length), ..Run::default() });
        for length in BLOCK - 40..BLOCK {
            let records = vec![noted(length), noted(3)];
            assert!(records_in(&log(records.clone())) == records, "{length}");
        }
        let file = log(vec![noted(3)]);
        assert!((0..file.len()).all(|length| records_in(&file[..length]).is_empty()));
    }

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
    fn the_edition_of_the_defaults_is_left_out() {
        let public = Value::Object(public_keys(r#"{"defaults_edition":1,"r":4}"#).unwrap());
        assert_eq!(public.to_string(), r#"{"r":4}"#);
    }

    #[test]
    fn receivers_of_notifications_are_left_out() {
        let recipe = r#"{"notify":"a","r":4,"sweep":{"parameters":{"notify":["b"],"seed":[1]}}}"#;
        let public = Value::Object(public_keys(recipe).unwrap()).to_string();
        assert_eq!(public, r#"{"r":4,"sweep":{"parameters":{"seed":[1]}}}"#);
    }

    #[test]
    fn the_exit_code_of_a_run_is_that_of_its_wait() {
        use fleetune_shared::ending::Status;
        use fleetune_shared::ending::StopCause::{FailedScript, TimeLimit, User};
        use fleetune_shared::view::JobPhase;

        let mut job = crate::output::tests::views::jobs().remove(2);
        let codes = [None, Some(User), Some(TimeLimit), Some(FailedScript)].map(|cause| {
            job.status = Status::of_job(JobPhase::Succeeded, cause);
            exit_code(&job)
        });
        assert_eq!(codes, [0, 0, 1, 1].map(Some));
    }
}
