//! Snapshots of all output for fixed views.

mod jobs;
mod json_keys;
pub(crate) mod rewards;
pub(crate) mod views;

use fleetune_estimate::{Change, EstimateInterval, Fit, Headroom};
use fleetune_shared::peft::{Lint, Reader};
use fleetune_shared::view::JobSummary;
use fleetune_shared::{ByteSize, view};
use insta::assert_snapshot;
use serde_json::Value;

use super::{
    AdapterCard, AdapterList, AgentList, CalibrationReport, Colour, EstimateReport,
    ExplanationReport, JobCard, JobList, Refusals, Show, Style, text,
};
use crate::commands::check::estimate::{Targets, report_of};
use crate::failure::{Failure, Report};
use views::{agents, closed_agents, estimate, explanation, gpu, history, jobs, lineage, summaries};

fn pretty(value: &Value) -> String {
    serde_json::to_string_pretty(value).unwrap()
}

fn report(failure: Failure) -> Report {
    match failure {
        Failure::Error(report) => *report,
        other => panic!("{other:?}"),
    }
}

#[test]
fn jobs_on_one_line_each() {
    let jobs = summaries();
    let list = JobList { jobs: &jobs, now_ms: views::NOW };
    assert_snapshot!("jobs_table", list.table(Style::PLAIN));
    assert_snapshot!("jobs_quiet", list.quiet());
}

#[test]
fn a_job_for_scripts() {
    let jobs = summaries();
    let list = JobList { jobs: &jobs[2..3], now_ms: views::NOW };
    assert_snapshot!("jobs_json", pretty(&list.json()));
}

#[test]
fn a_job_whole() {
    let jobs = jobs();
    let shown: Vec<String> = jobs
        .iter()
        .map(|job| JobCard::new(job, &[4.0, 3.5, 2.0, 1.0, 0.5]).table(Style::PLAIN))
        .collect();
    assert_snapshot!("job_show", shown.join("\n\n"));
}

#[test]
fn agents_table_shows_reservations() {
    let agents = agents();
    let list = |agents| AgentList { agents, now_ms: views::NOW };
    assert_snapshot!("agents_table", list(&agents).table(Style::PLAIN));
    assert_snapshot!("agents_json", pretty(&list(&agents[..1]).json()));
}

#[test]
fn agents_table_shows_a_booking_in_place_of_its_programs() {
    let mut agents = closed_agents();
    let booking = serde_json::json!({"id": 3, "user": "ann", "phase": "active", "priority": 0,
        "duration_ms": 1, "requested_ms": 0, "end_ms": 0, "note": "", "private": true});
    agents[0].booking = serde_json::from_value(booking).unwrap();
    let list = AgentList { agents: &agents[..1], now_ms: views::NOW };
    let table = list.table(Style::PLAIN);
    assert!(table.contains(" booked ") && !table.contains("blender"), "{table}");
    assert!(table.ends_with(": booking 3 of ann until 1970-01-01 00:00:00 UTC"), "{table}");
    assert_eq!(list.json()[0]["booking"]["hours"], 1.0 / 3.6e6);
}

#[test]
fn agents_table_shows_versions_that_differ() {
    let mut agents = agents();
    agents[1].version = "0.4.0".into();
    agents[2].version.clear();
    let table = AgentList { agents: &agents[..3], now_ms: views::NOW }.table(Style::PLAIN);
    let last: Vec<_> = table.lines().filter_map(|line| line.split_whitespace().last()).collect();
    assert_eq!(last, ["VERSION", "0.1.0", "0.4.0", "–"]);
}

#[test]
fn agents_table_marks_temporary_agents() {
    let mut agents = agents();
    let table = |agents: &[_]| AgentList { agents, now_ms: views::NOW }.table(Style::PLAIN);
    assert!(!table(&agents).contains("temporary"));
    for (agent, connected) in agents.iter_mut().zip([true, false]) {
        agent.connected = connected;
        agent.temporary = true;
    }
    agents[1].jobs = vec![fleetune_shared::JobId(1)];
    assert!(!table(&agents).contains(" ended "));
    agents[1].jobs.clear();
    let table = table(&agents);
    assert!(table.contains(" ended "), "{table}");
    assert!(table.ends_with(&format!("\ntemporary: {}", agents[0].name)), "{table}");
}

#[test]
fn agents_table_shows_owner_activity() {
    let agents = closed_agents();
    let list = |agents| AgentList { agents, now_ms: views::NOW };
    assert_snapshot!("agents_closed_table", list(&agents).table(Style::PLAIN));
    assert_snapshot!(
        "agents_closed_json",
        pretty(&list(&agents[..1]).json()[0]["offer"]["availability"])
    );
}

#[test]
fn a_sweep_best_loss_first() {
    assert_snapshot!("sweep_table", views::sweep().table(Style::PLAIN));
}

#[test]
fn an_excluded_trial_has_no_result() {
    assert_eq!(views::sweep().count_with_results(), 3);
}

#[test]
fn why_a_job_waits() {
    assert_snapshot!(
        "explain_table",
        ExplanationReport::new(&explanation(), None).table(Style::PLAIN)
    );
    assert_snapshot!("explain_json", pretty(&ExplanationReport::new(&explanation(), None).json()));
}

#[test]
fn unavailable_gpu_has_a_reason_below_the_table() {
    let mut unavailable = explanation();
    unavailable.gpus[1].verdict = view::Verdict::Unavailable;
    unavailable.gpus[1].reason = Some("its owner uses it: blender, 6.10 GiB".into());
    let table = ExplanationReport::new(&unavailable, None).table(Style::PLAIN);
    assert!(table.contains("\nbench-4: its owner uses it: blender, 6.10 GiB\n"), "{table}");
}

/// Returns the report of a recipe on GPUs of these sizes.
fn report_on(
    sizer: &fleetune_estimate::Sizer,
    recipe: &fleetune_shared::Recipe,
    gib: &[u64],
) -> EstimateReport {
    let cards = Targets::Cards(gib.iter().copied().map(gpu).collect());
    report_of(sizer, recipe, &cards, ByteSize(0))
}

#[test]
fn estimate_shows_where_auto_offloads() {
    let config = fleetune_estimate::known_config("llama-3.1-8b").unwrap();
    let model = Box::new(fleetune_shared::ModelSpec::from_hf_config(&config).unwrap());
    let device = fleetune_shared::Device::Cuda;
    let sizer = fleetune_estimate::Sizer::Fleetune { model, device };
    let keys = "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\n\
                per_device_train_batch_size: 1\nmax_length: 20000";
    let recipe = fleetune_shared::Recipe::read(keys).unwrap();
    let report = report_on(&sizer, &recipe, &[8, 12, 24]);
    let (json, table) = (report.json(), report.table(Style::PLAIN));
    let each = |key: &str| [0, 1, 2].map(|gpu| json["gpus"][gpu][key] == true);
    assert_eq!((each("fits"), each("offloads")), ([false, true, true], [false, true, false]));
    let small = &json["gpus"][0];
    let length = format!("max_length: {}", small["max_length_fits_offloaded"]);
    assert_eq!(small["changes_to_fit"], serde_json::json!(["activation_offloading: true", length]));
    let mut missing = sizer.size(&recipe.with_offloading(true)).total();
    missing.0 -= gpu(8).usable().0;
    assert!(table.contains(&format!("−{missing}")), "{table}");
    assert!(
        table.contains("locks 10.74 GiB of host memory") && table.contains(", offloads"),
        "{table}"
    );
}

#[test]
fn estimate_says_what_int8_matmul_adds() {
    let config = fleetune_estimate::known_config("llama-3.1-8b").unwrap();
    let model = Box::new(fleetune_shared::ModelSpec::from_hf_config(&config).unwrap());
    let sizer = fleetune_estimate::Sizer::Fleetune { model, device: fleetune_shared::Device::Cuda };
    for (more, said) in [
        ("max_length: 1024", "takes no more memory"),
        ("max_length: 8192", "MiB more; with less room"),
        ("max_length: 1024\ntask: reward", "has no effect outside SFT"),
    ] {
        let keys = format!(
            "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\n\
             per_device_train_batch_size: 1\nint8_matmul: true\n{more}"
        );
        let recipe = fleetune_shared::Recipe::read(&keys).unwrap();
        let table = report_on(&sizer, &recipe, &[24]).table(Style::PLAIN);
        assert!(table.contains(said) && table.matches("`int8_matmul`").count() == 1, "{table}");
    }
}

#[test]
fn estimate_names_layer_offloading_with_its_cost() {
    let config = fleetune_estimate::known_config("qwen3-14b").unwrap();
    let model = Box::new(fleetune_shared::ModelSpec::from_hf_config(&config).unwrap());
    let sizer = fleetune_estimate::Sizer::Fleetune { model, device: fleetune_shared::Device::Cuda };
    for (key, verb) in [("", Some("would keep")), ("true", Some("keeps")), ("false", None)] {
        let keys = format!(
            "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\n\
             per_device_train_batch_size: 1\nlayer_offloading: {key}"
        );
        let recipe = sizer.prepare(fleetune_shared::Recipe::read(&keys).unwrap()).unwrap();
        let report = report_on(&sizer, &recipe, &[8, 24]);
        let (json, table) = (report.json(), report.table(Style::PLAIN));
        let each = |name: &str| [0, 1].map(|gpu| json["gpus"][gpu][name] == true);
        let streams = key == "true";
        assert_eq!((each("fits"), each("streams")), ([streams, true], [streams, false]), "{key}");
        assert_eq!(table.contains("of 40 blocks, locks"), verb.is_some(), "{table}");
        assert!(verb.is_none_or(|verb| table.contains(&format!("true` {verb} frozen"))), "{table}");
    }
}

#[test]
fn estimate_report() {
    let fit = |gib, headroom, length, rows, changes| Fit {
        gpu: gpu(gib),
        headroom,
        length,
        rows,
        changes,
    };
    let longest = Some(vec![Change::MicroBatch { rows: 1, accumulation: 4 }, Change::Length(512)]);
    let sizing = EstimateReport {
        keys: fleetune_shared::recipe::RecipeKeys::default(),
        device: fleetune_shared::Device::Cuda,
        name: "tone".into(),
        about: "3.21 billion parameters, fleetune on CUDA, 4 rows of 2048 tokens at a time".into(),
        need: EstimateInterval {
            estimate: estimate(),
            low: ByteSize(9 << 30),
            high: ByteSize(11 << 30),
        },
        useful: ByteSize(12 << 30),
        int8: super::Int8Report::default(),
        phases: None,
        host: fleetune_estimate::HostMemory::default(),
        offloaded: None,
        blocks: 28,
        placed: vec![None; 4],
        fits: vec![
            fit(6, Headroom::No, None, None, None),
            fit(8, Headroom::No, None, Some(2), longest),
            fit(10, Headroom::Tight, Some(2112), Some(4), None),
            fit(24, Headroom::Comfortable, Some(16384), Some(30), None),
        ],
    };
    assert_snapshot!("estimate_table", sizing.table(Style::PLAIN));
    let narrow = Style { colour: false, width: Some(60) };
    assert_snapshot!("estimate_narrow", sizing.table(narrow));
    assert_snapshot!("estimate_json", pretty(&sizing.json()));
}

#[test]
fn calibration_report() {
    assert_snapshot!("history_table", CalibrationReport(&history()).table(Style::PLAIN));
    assert_snapshot!("history_json", pretty(&CalibrationReport(&history()).json()));
    assert_snapshot!("history_empty", CalibrationReport(&Default::default()).table(Style::PLAIN));
}

#[test]
fn adapters_in_the_fleet_and_one_in_full() {
    assert_snapshot!("adapters_table", AdapterList(&summaries()[2..3]).table(Style::PLAIN));
    let config = r#"{"peft_type": "LORA", "r": 16, "lora_alpha": 32, "target_modules": ["q_proj", "v_proj"],
        "base_model_name_or_path": "SmolLM2-135M-Instruct"}"#;
    let gpu = AdapterCard {
        title: "job 3 tone".into(),
        config: serde_json::from_str(config).unwrap(),
        bytes: fleetune_shared::ByteSize(5 << 20),
        lineage: Some(lineage()),
        prompting: Default::default(),
        lints: vec![Lint { reader: Reader::Vllm, message: "DoRA is not supported".into() }],
    };
    assert_snapshot!("adapter_show", gpu.table(Style::PLAIN));
}

#[test]
fn error_has_a_message_and_a_hint() {
    let refusals = [("tone".to_owned(), explanation())];
    let refusals = Refusals(&refusals);
    let failure = Failure::new("refused", "tone was refused: it fits no GPU")
        .detail(refusals.text(Style::PLAIN), "refused", refusals.json())
        .hint("set per_device_train_batch_size: 2");
    let report = report(failure);
    assert_snapshot!("error_text", text::error(&report, Style::PLAIN));
    assert_snapshot!("error_json", pretty(&report.json()));
}

#[test]
fn colours_are_used_only_where_wanted() {
    let loud = Style { colour: true, width: None };
    assert_eq!(loud.paint(Colour::Bad, "error:"), "\u{1b}[31merror:\u{1b}[0m");
    assert_eq!(Style::PLAIN.paint(Colour::Bad, "error:"), "error:");
    let jobs = summaries();
    let list = JobList { jobs: &jobs, now_ms: views::NOW };
    assert!(list.table(loud).contains("\u{1b}["));
    assert!(!list.table(Style::PLAIN).contains('\u{1b}'));
}

#[test]
fn a_remote_name_cannot_paint_the_screen() {
    let mut jobs = jobs();
    jobs[0].name = "x\u{1b}[2Jx".into();
    jobs[0].waiting = Some("\u{1b}]0;gotcha\u{7}".into());
    let lines = [JobSummary::from(&jobs[0])];
    let list = JobList { jobs: &lines, now_ms: views::NOW }.table(Style::PLAIN);
    let whole = JobCard::new(&jobs[0], &[]).table(Style::PLAIN);
    assert!(!list.contains('\u{1b}') && !whole.contains('\u{1b}'), "{list}\n{whole}");
}

#[test]
fn a_result_of_an_earlier_step_is_listed_without_the_last_loss() {
    let mut job = summaries().remove(2);
    let kept = job.artifact.as_ref().unwrap().step;
    for (steps, is_shown) in [(kept, true), (kept + 1, false)] {
        (job.steps, job.loss) = (Some(steps), Some(7.125));
        let table = AdapterList(std::slice::from_ref(&job)).table(Style::PLAIN);
        assert_eq!(table.contains("7.1250"), is_shown, "{table}");
    }
}
