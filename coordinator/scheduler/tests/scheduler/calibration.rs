//! Corrections of estimates from measured attempts, and their effect on placement.

use crate::scenario::{Fleet, GIB, finished, gpu, model, name, needs, recipe};
use fleetune_estimate::model_shape::known_image_files;
use fleetune_scheduler::ends::measured_speeds;
use fleetune_scheduler::state::stored::read_command;
use fleetune_scheduler::state::{Command, Report, State};
use fleetune_scheduler::view;
use fleetune_shared::vision::{ImageProcessor, Vision, VisionSpec};
use fleetune_shared::{
    AttemptEnd, ByteSize, Device, Estimate, FailureKind, Gpu, JobId, JobSpec, MeasuredBatch, Offer,
    PeakSource, Ratio, TrainSummary, Work,
};
use proptest::prelude::*;

fn gib(bytes: ByteSize) -> f64 {
    bytes.0 as f64 / GIB as f64
}

fn bytes(gib: f64) -> ByteSize {
    ByteSize((gib * GIB as f64) as u64)
}

fn reserved(fleet: &Fleet, job: JobId) -> f64 {
    gib(fleet.job(job).lease().expect("placed").vram_bytes)
}

/// Returns a result with this peak. `measured_batch` is the length of its rows, and the estimate for this
/// length.
pub(crate) fn took(peak_gib: f64, measured_batch: Option<(u64, f64)>) -> Report {
    let measured_batch = measured_batch.map(|(length, gib)| MeasuredBatch {
        rows: 8,
        tokens: 8 * length,
        estimate: Estimate { weights: bytes(gib), ..Estimate::default() },
    });
    let mut report = finished();
    if let Report::Finished { summary, .. } = &mut report {
        **summary = TrainSummary {
            memory_bytes_peak: bytes(peak_gib),
            estimate: Some(Estimate { weights: bytes(4.0), ..Estimate::default() }),
            measured_batch,
            ..TrainSummary::default()
        };
    }
    report
}

/// Runs a job of 4 GiB to its end.
fn run(fleet: &mut Fleet, report: Report) {
    let job = fleet.submit(needs(4.0));
    fleet.settle();
    fleet.start(job);
    let (agent, attempt) = (fleet.place(job).unwrap().to_owned(), fleet.job(job).attempt.0);
    assert!(fleet.report(job, attempt, &agent, report).reply.is_ok());
}

/// Returns the reservation of the next job of 4 GiB.
fn next(fleet: &mut Fleet) -> f64 {
    let job = fleet.submit(needs(4.0));
    fleet.settle();
    let reserved = reserved(fleet, job);
    fleet.finish(job);
    reserved
}

#[test]
fn a_run_that_took_more_raises_the_next_reservation() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    assert!((next(&mut fleet) - 4.0).abs() < 1e-6);
    run(&mut fleet, took(5.0, Some((1024, 4.0))));
    // The peak was a quarter above the estimate, plus 2 % headroom.
    assert!((next(&mut fleet) - 4.0 * 1.27).abs() < 1e-3);
}

/// Returns a job of 4 GiB and ten steps, with images if it has keys for them.
pub(crate) fn ten_steps(image_keys: Option<&str>) -> JobSpec {
    let [config, settings] = known_image_files("qwen3.5-4b").unwrap().map(|it| it.to_string());
    let tower = VisionSpec::from_hf_config(&config).unwrap().unwrap();
    let processor = ImageProcessor::read(&tower, [Some(settings.as_str()), None]).unwrap();
    let keys = format!("gradient_checkpointing: none\nmax_steps: 10\n{}", image_keys.unwrap_or(""));
    let recipe = recipe(&keys).with_vision(image_keys.and(Some(Vision { tower, processor })));
    let model = fleetune_shared::ModelSpec::from_hf_config(&config).unwrap();
    JobSpec { work: Work::Train { recipe: Box::new(recipe) }, model, ..needs(4.0) }
}

#[test]
fn jobs_with_images_learn_from_each_other_and_leave_text_alone() {
    let mut fleet = Fleet::new();
    fleet.version = env!("CARGO_PKG_VERSION");
    fleet.join("one", 20.0, &[]);
    // Returns the job's reservation in hundredths of its estimate, and its expected seconds.
    let mut run = |image_keys: Option<&str>, peak_gib: f64, seconds: u64| {
        let job = fleet.submit(ten_steps(image_keys));
        fleet.settle();
        let agent = fleet.state.agent(&name("one")).unwrap();
        let expected = fleet.state.ms_expected(fleet.job(job), agent).map(|ms| (ms + 500) / 1000);
        let share = (reserved(&fleet, job) * 25.0).round() as u64;
        let attempt = fleet.job(job).attempt.0;
        fleet.report(job, attempt, "one", Report::Started { steps_total: 10 });
        fleet.wait(seconds * 1000);
        let report = took(peak_gib, Some((1024, 4.0)));
        assert!(fleet.report(job, attempt, "one", report).reply.is_ok());
        (share, expected)
    };
    let (frozen, trained) = (Some(""), Some("freeze_vision_tower: false"));
    assert_eq!(run(frozen, 5.0, 30), (100, None));
    assert_eq!(run(None, 4.0, 10), (100, None), "no work on text was timed");
    assert_eq!(run(frozen, 5.0, 30), (127, Some(30)));
    assert_eq!(run(None, 4.0, 10), (100, Some(10)));
    assert_eq!(run(trained, 2.0, 60), (100, None));
    for _ in 0..10 {
        assert_eq!(run(trained, 2.0, 60), (100, Some(60)), "the next images may be larger");
    }

    let history = view::history(&fleet.state);
    let methods = Vec::from_iter(history.corrections.iter().map(|it| it.method.as_str()));
    assert_eq!(methods, ["lora", "lora + images", "lora + images + tower"]);
    let read: State = serde_json::from_value(serde_json::json!(fleet.state)).unwrap();
    assert!(read.corrections() == fleet.state.corrections());
    assert!(measured_speeds(&read) == measured_speeds(&fleet.state));
}

#[test]
fn a_drivers_figure_teaches_nothing() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    // The driver sees the reservation of long rows, although the rows were short.
    let mut report = took(16.0, Some((1024, 4.0)));
    if let Report::Finished { summary, .. } = &mut report {
        summary.peak_source = PeakSource::Driver;
    }
    run(&mut fleet, report);
    assert!((next(&mut fleet) - 4.0).abs() < 1e-6);
}

#[test]
fn short_rows_teach_nothing_about_long_ones() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    for _ in 0..20 {
        run(&mut fleet, took(1.0, Some((100, 1.1))));
    }
    assert!((next(&mut fleet) - 4.0).abs() < 1e-6, "none of them had rows of 1024 tokens");
    for _ in 0..20 {
        run(&mut fleet, took(3.6, Some((1024, 4.0))));
    }
    assert!((next(&mut fleet) - 4.0 * 0.92).abs() < 1e-3);
}

#[test]
fn runs_without_batch_sizes_only_raise_corrections() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    for _ in 0..20 {
        run(&mut fleet, took(1.0, None));
    }
    assert!((next(&mut fleet) - 4.0).abs() < 1e-6);
    run(&mut fleet, took(4.4, None));
    assert!((next(&mut fleet) - 4.0 * 1.12).abs() < 1e-3);
}

#[test]
fn calibration_is_per_gpu_family() {
    let named = |gpu_name: &str| {
        let gpu = Gpu { name: gpu_name.into(), ..gpu(20.0).gpu };
        Offer::of(gpu)
    };
    let mut fleet = Fleet::new();
    fleet.join_with("one", named("NVIDIA GeForce RTX 3080"), &[]);
    run(&mut fleet, took(5.0, Some((1024, 4.0))));
    fleet.apply(Command::Drain { agent: name("one"), draining: true });
    fleet.join_with("two", named("rtx 3080"), &[]);
    assert!((next(&mut fleet) - 4.0 * 1.27).abs() < 1e-3);
    fleet.apply(Command::Drain { agent: name("two"), draining: true });
    fleet.join_with("three", named("RTX 3090"), &[]);
    assert!((next(&mut fleet) - 4.0).abs() < 1e-6);
}

#[test]
fn refusals_and_explanations_use_the_calibrated_size() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    run(&mut fleet, took(5.0, Some((1024, 4.0))));
    let fits = fleet.submit(needs(7.0));
    let explained = fleet.explain(fits).gpus.remove(0);
    assert!((gib(explained.vram_bytes_needed) - 7.0 * 1.27).abs() < 1e-3);
    let refused = fleet.try_submit(needs(8.0));
    let fleetune_scheduler::state::Submitted::Refused(why) = refused else { panic!("accepted") };
    assert!(why.summary.contains("it needs 10.16 GiB"), "{}", why.summary);
}

#[test]
fn memory_budget_accounts_for_the_correction() {
    let work = Work::Train { recipe: Box::new(recipe("max_length: 1024")) };
    let estimates = fleetune_estimate::estimate_work(&work, &model());
    let adapts = JobSpec { work, estimates, ..needs(0.0) };
    let least = gib(adapts.vram_bytes_needed(Device::Cpu).unwrap());
    let useful = gib(fleetune_estimate::useful_bytes(&adapts, Device::Cpu).unwrap());
    let mut fleet = Fleet::with(&[("one", 3.0 * useful)]);
    run(&mut fleet, took(5.0, Some((1024, 4.0))));
    let job = fleet.submit(adapts.clone());
    fleet.settle();
    let lease = fleet.job(job).lease().unwrap();
    assert!((gib(lease.vram_bytes) - useful * 1.27).abs() < 1e-3);
    assert!((gib(lease.vram_bytes_budget()) - useful).abs() < 1e-3);
    // A minimal reservation is corrected too.
    let mut fleet = Fleet::with(&[("one", 1.3 * least / 0.96)]);
    run(&mut fleet, took(5.0, Some((1024, 4.0))));
    let job = fleet.submit(adapts);
    fleet.settle();
    let lease = fleet.job(job).lease().unwrap();
    assert!(gib(lease.vram_bytes) >= least * 1.27);
    assert!(lease.basis.correction.times(lease.vram_bytes_budget()) <= lease.vram_bytes);
}

#[test]
fn every_attempt_is_written_down() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    let job = fleet.submit(needs(4.0));
    fleet.settle();
    fleet.start(job);
    fleet.wait(3_600_000);
    fleet.release(job);
    fleet.settle();
    fleet.wait(1_000);
    fleet.report(job, 2, "one", took(3.0, Some((1024, 3.3))));
    let records = &fleet.job(job).attempts;
    assert_eq!(
        records.iter().map(|r| (r.attempt.0, r.end)).collect::<Vec<_>>(),
        [(1, AttemptEnd::Released), (2, AttemptEnd::Finished)]
    );
    assert_eq!(records[0].ended_ms - records[0].started_ms, 3_600_000);
    assert_eq!(records[1].vram_bytes_peak, Some(bytes(3.0)));
    assert_eq!(records[1].error(), Some(Ratio(1000)));
    let history = view::history(&fleet.state);
    assert_eq!(
        (history.fleet.attempts, history.agents.len(), history.corrections.len()),
        (1, 1, 1)
    );
    assert_eq!(history.corrections[0].tokens_max, 1024);
    let view = view::job(&fleet.state, &fleet.liveness, fleet.job(job));
    assert_eq!(view.attempts, *records);
}

/// Removes keys at any depth.
fn without(value: &mut serde_json::Value, keys: &[&str]) {
    match value {
        serde_json::Value::Object(map) => {
            map.retain(|key, _| !keys.contains(&key.as_str()));
            map.values_mut().for_each(|value| without(value, keys));
        }
        serde_json::Value::Array(values) => {
            values.iter_mut().for_each(|value| without(value, keys));
        }
        _ => {}
    }
}

#[test]
fn snapshots_and_logs_from_before_are_read() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    run(&mut fleet, took(5.0, Some((1024, 4.0))));
    let job = fleet.submit(needs(4.0));
    fleet.settle();
    let mut stored = serde_json::to_value(&fleet.state).unwrap();
    without(&mut stored, &["corrections", "attempts", "basis", "measured_batch"]);
    let read: State = serde_json::from_value(stored).unwrap();
    assert!(read.corrections().is_empty());
    let lease = read.job(job).unwrap().lease().unwrap();
    assert_eq!(lease.vram_bytes_budget(), lease.vram_bytes);
    // An attempt that was running when the snapshot was written ends normally.
    let mut read = read;
    let finished = Command::Report {
        agent: name("one"),
        job,
        attempt: read.job(job).unwrap().attempt,
        report: took(5.0, None),
        now_ms: 9_000,
    };
    assert!(read.apply(finished).reply.is_ok());
    let log = r#"{"command":"report","agent":"one","job":1,"attempt":1,
        "report":{"report":"failed","kind":"out_of_memory","message":"m"},"now_ms":5}"#;
    let Command::Report { report, .. } = read_command(serde_json::from_str(log).unwrap()).unwrap()
    else {
        panic!()
    };
    let kind = FailureKind::OutOfMemory;
    assert_eq!(report, Report::Failed { kind, message: "m".into(), vram_bytes_peak: None });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    #[ignore = "slow"]
    fn calibration_survives_snapshots(
        runs in prop::collection::vec((1..80u32, 10..2000u64, any::<bool>()), 1..40),
        cut in 0..40usize,
    ) {
        let (mut straight, mut restored) = (Fleet::with(&[("one", 90.0)]), Fleet::with(&[("one", 90.0)]));
        for (number, (tenths, length, says)) in runs.into_iter().enumerate() {
            if number == cut {
                let bytes = serde_json::to_vec(&restored.state).unwrap();
                restored.state = serde_json::from_slice(&bytes).unwrap();
            }
            for fleet in [&mut straight, &mut restored] {
                run(fleet, took(f64::from(tenths) / 10.0, says.then_some((length, 4.0))));
            }
        }
        prop_assert_eq!(&restored.state, &straight.state);
        prop_assert_eq!(restored.state.hash(), straight.state.hash());
    }
}
