//! Journals return all lines once and in order, and their size is limited.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;

use fleetune_blobs::AtomicFile;
use fleetune_scheduler::serving::Ending;
use fleetune_scheduler::serving::ending::ServerEnding;
use fleetune_shared::booking::BookingId;
use fleetune_shared::{Attempt, JobId, StepMetrics};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::{CACHED_FILES_MAX, Journal, Limits, LogLine, METRICS, OPEN_FILES_MAX, TimelineEntry};

const JOB: JobId = JobId(3);

fn line(text: &str) -> LogLine {
    LogLine { attempt: Attempt(1), at_ms: 5, text: text.into() }
}

fn step(step: u64, loss: f64) -> StepMetrics {
    StepMetrics {
        step,
        loss,
        grad_norm: 1.0,
        learning_rate: 1e-4,
        supervised_tokens: 10,
        tokens_per_second: 100.0,
        epoch: 0.1,
        extra: Default::default(),
    }
}

#[test]
fn repeated_step_replaces_earlier_metrics() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    for (number, loss) in [(1, 3.0), (2, 2.0), (3, 1.0), (2, 2.5)] {
        journal.metrics(JOB, &step(number, loss));
    }
    let expected = [step(1, 3.0), step(2, 2.5), step(3, 1.0)];
    assert_eq!(journal.steps(JOB), expected);

    // The same after a restart.
    let journal = Journal::new(folder.path(), Limits::default());
    assert_eq!(journal.steps(JOB), expected);
    assert_eq!(journal.latest(JOB), Some(step(2, 2.5)));
    assert_eq!(journal.latest(JobId(4)), None);
}

#[test]
fn a_follower_reads_on_where_it_stopped() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    let mut tail = journal.log_tail(JOB);
    assert!(tail.next().is_empty());
    journal.log(JOB, &line("one"));
    journal.log(JOB, &line("\u{1b}[31mtwo\nlines"));
    assert_eq!(tail.next(), [line("one"), line("\u{1b}[31mtwo\nlines")]);
    assert!(tail.next().is_empty());
    journal.log(JOB, &line("three"));
    assert_eq!(tail.next(), [line("three")]);
}

#[test]
fn a_line_torn_by_a_crash_spoils_no_other() {
    let folder = TempDir::new().unwrap();
    Journal::new(folder.path(), Limits::default()).log(JOB, &line("whole"));
    let path = folder.path().join("3.log.jsonl");
    OpenOptions::new().append(true).open(path).unwrap().write_all(b"{\"attempt\":1,\"a").unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    journal.log(JOB, &line("after"));
    assert_eq!(journal.log_tail(JOB).next(), [line("whole"), line("after")]);
}

#[test]
fn log_over_the_limit_ends_with_a_notice() {
    let folder = TempDir::new().unwrap();
    let limits = Limits { log_bytes: 2_000, line_bytes: 100, metrics_bytes: 500 };
    let journal = Journal::new(folder.path(), limits);
    for _ in 0..100 {
        journal.log(JOB, &line(&"é".repeat(80)));
        journal.metrics(JOB, &step(1, 1.0));
    }
    let lines = journal.log_tail(JOB).next();
    assert!(lines.len() < 20);
    assert_eq!(lines[0].text, format!("{} … (cut)", "é".repeat(50)));
    assert!(lines.last().unwrap().text.starts_with("the log is full"));
    let bytes = std::fs::metadata(folder.path().join("3.metrics.jsonl")).unwrap().len();
    assert!(bytes < 800, "{bytes}");
}

#[test]
fn jobs_are_many_and_open_files_are_few() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    let jobs = || (1..=3 * OPEN_FILES_MAX as u64).map(JobId);
    for job in jobs().chain(jobs()) {
        journal.log(job, &line("said"));
        journal.metrics(job, &step(1, 1.0));
    }
    let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let of_jobs = |file: &PathBuf| file.starts_with(folder.path());
    let open = open.filter_map(|fd| std::fs::read_link(fd.path()).ok()).filter(of_jobs).count();
    assert_eq!(open, 2 * OPEN_FILES_MAX);
    // All lines of closed files are still there.
    for job in jobs() {
        assert_eq!(journal.log_tail(job).next(), [line("said"), line("said")]);
    }
}

#[test]
fn the_latest_step_is_found_from_the_end_of_a_long_file() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    (1..=500).for_each(|number| journal.metrics(JOB, &step(number, 1.0)));
    let path = folder.path().join("3.metrics.jsonl");
    // A line that is longer than the part that is searched first, and a partial line after a crash.
    let long = format!("{}\n{{\"step\":9", "x".repeat(40_000));
    OpenOptions::new().append(true).open(path).unwrap().write_all(long.as_bytes()).unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    assert_eq!(journal.latest(JOB), Some(step(500, 1.0)));
}

#[test]
fn idle_pages_do_not_pile_up() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    journal.metrics(JOB, &step(1, 2.0));
    let followed = journal.changes(JobId(4));
    for job in 5..=2 * CACHED_FILES_MAX as u64 {
        assert_eq!(journal.latest(JobId(job)), None);
    }
    assert!(journal.log_files.lock().len() <= CACHED_FILES_MAX);
    assert_eq!(journal.latest(JOB), Some(step(1, 2.0)));
    journal.log(JobId(4), &line("news"));
    assert!(followed.has_changed().unwrap(), "a page that is followed stays");
}

#[test]
fn lines_and_steps_keep_their_order_across_a_restart() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    journal.log(JOB, &line("loaded"));
    // More steps than a batch has.
    (1..=600).for_each(|number| journal.metrics(JOB, &step(number, 1.0)));
    let journal = Journal::new(folder.path(), Limits::default());
    journal.log(JOB, &line("resumed"));
    journal.metrics(JOB, &step(501, 2.0));
    let mut timeline = journal.timeline(JOB, true);
    let batches = std::iter::from_fn(|| Some(timeline.next()).filter(|batch| !batch.is_empty()));
    let mut expected = vec![TimelineEntry::Log(line("loaded"))];
    expected.extend((1..=600).map(|number| TimelineEntry::Step(step(number, 1.0))));
    expected.extend([TimelineEntry::Log(line("resumed")), TimelineEntry::Step(step(501, 2.0))]);
    assert_eq!(batches.flatten().collect::<Vec<_>>(), expected);
}

#[test]
fn an_ended_job_is_read_once_and_again_after_a_late_step() {
    let folder = TempDir::new().unwrap();
    Journal::new(folder.path(), Limits::default()).metrics(JOB, &step(1, 2.0));
    let journal = Journal::new(folder.path(), Limits::default());
    let cancelled = serde_json::json!({
        "id": JOB, "name": "a", "kind": "train", "priority": 0, "sweep_keys": {}, "attempt": 1,
        "phase": "cancelled", "vram_bytes_needed": 1, "submitted_ms": 1, "started_ms": 2,
        "job_kind": "train",
    });
    let loss = || {
        let mut job = serde_json::from_value(cancelled.clone()).unwrap();
        journal.add_listed_progress(&mut job);
        job.loss
    };
    assert_eq!(loss(), Some(2.0));
    journal.log_files.lock().clear();
    std::fs::remove_file(folder.path().join("3.metrics.jsonl")).unwrap();
    assert_eq!(loss(), Some(2.0));
    journal.metrics(JOB, &step(2, 1.0));
    assert_eq!(loss(), Some(1.0));
}

#[test]
fn a_reader_repeats_no_line_after_others_were_inserted_before_its_position() {
    let folder = tempfile::tempdir().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    [1, 4].into_iter().for_each(|number| journal.metrics(JOB, &step(number, 1.0)));
    let mut tail = journal.metrics_tail(JOB);
    assert_eq!(tail.next().len(), 2);
    let json = |number| serde_json::to_string(&step(number, 1.0)).unwrap() + "\n";
    let merged: String = (1..=5).map(json).collect();
    journal
        .edit(JOB, || AtomicFile::new(&journal.path(JOB, METRICS)).write(merged.as_bytes()))
        .unwrap();
    assert_eq!(journal.latest(JOB), Some(step(5, 1.0)));
    journal.metrics(JOB, &step(6, 1.0));
    assert_eq!(tail.next(), [step(5, 1.0), step(6, 1.0)]);
}

#[test]
fn the_log_tells_a_failed_script_from_a_cancellation() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    let failed = "the job was stopped by an error or a signal in its script";
    let unsaved = format!("{failed} without a saved step, and is cancelled");
    let incomplete = "and is cancelled, because an older agent wrote its checkpoint without a \
                      complete result; `fleetune job resume` continues it";
    let by_user = "the job was stopped by ann without a saved step, and is cancelled";
    let cases = [
        (unsaved.clone(), true),
        (format!("{failed} after step 2; its result is the latest weights, of step 2"), true),
        (format!("{failed} {incomplete}"), true),
        (format!("attempt 1 has failed: two\nlines\n{unsaved}"), true),
        (
            "the job was ended by its script without a saved step, and is cancelled".to_owned(),
            false,
        ),
        (format!("attempt 1 has failed: it said\n{unsaved}\n{by_user}"), false),
        (format!("a.py: {unsaved}"), false),
        (format!("a.py: it said\n{unsaved}"), false),
        (failed.to_owned(), false),
    ];
    for (job, (text, has_failed)) in (1..).map(JobId).zip(cases) {
        journal.log(job, &line("loading"));
        assert!(!journal.reports_failed_script(job));
        journal.log(job, &line(&text));
        assert_eq!(journal.reports_failed_script(job), has_failed, "{text}");
        assert_eq!(journal.reports_failed_script(job), has_failed, "from the cache: {text}");
    }
}

#[test]
fn the_cause_of_a_servers_end_depends_on_no_text() {
    let folder = TempDir::new().unwrap();
    let journal = Journal::new(folder.path(), Limits { log_bytes: 1000, ..Limits::default() });
    assert_eq!(journal.end_reason(JOB), None);
    let released = r#"{"attempt":1,"at_ms":5,"text":"the server ends: no request for 1m"}"#;
    std::fs::write(journal.path(JOB, super::LOG), format!("{released}\n")).unwrap();
    assert_eq!(journal.end_reason(JOB).unwrap(), "no request for 1m");

    journal.server_ends(JOB, Attempt(1), 5, ServerEnding::Other(Ending::Yield(JobId(9))));
    journal.log(JOB, &line("the server ends: says its own output"));
    assert_eq!(journal.end_reason(JOB).unwrap(), "job 9 waits for its GPU");
    assert_eq!(journal.log_tail(JOB).next()[1], line("the server ends: job 9 waits for its GPU"));

    journal.log(JOB, &line(&"full".repeat(250)));
    journal.server_ends(JOB, Attempt(1), 5, ServerEnding::Other(Ending::Drained));
    assert_eq!(journal.end_reason(JOB).unwrap(), "its agent is draining");
    journal.server_ends(JOB, Attempt(1), 5, ServerEnding::Booking(BookingId(3)));
    assert_eq!(journal.end_reason(JOB).unwrap(), "booking 3 waits for its GPU");
    let idle = Ending::Idle(1);
    assert_eq!(serde_json::json!(ServerEnding::Other(idle)), serde_json::json!(idle));
}

#[test]
fn of_several_writers_of_a_result_the_latest_record_stays() {
    let folder = tempfile::tempdir().unwrap();
    let journal = Journal::new(folder.path(), Limits::default());
    let changes = Mutex::new(0);
    let record = || {
        let change = changes.lock().to_string();
        std::thread::sleep(std::time::Duration::from_millis(u64::from(change == "1") * 50));
        Some(change.into_bytes())
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            *changes.lock() += 1;
            scope.spawn(|| journal.write_result(JOB, record));
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    });
    assert_eq!(std::fs::read_to_string(journal.result_path(JOB)).unwrap(), "4");
}
