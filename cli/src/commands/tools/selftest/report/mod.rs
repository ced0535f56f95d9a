//! `fleetune selftest --report`: everything about a GPU in one file, also if a part fails.
//!
//! ```text
//!   machine ─▶ all kernels against the CPU
//!   cases ─▶ workbench: does it fit? ─┬─▶ child ─▶ costs, training, serving ─▶ figures ─┐
//!                                     ├─▶ peers ────────────────────────────────────────┼─▶ privacy ─▶ file
//!                                     └─▶ job ──────────────────────────────────────────┘
//! ```

mod cases;
mod child;
mod costs;
mod figures;
mod int8;
mod job;
mod machine;
mod peers;
mod privacy;
mod serving;
mod training;
mod workbench;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use fleetune_shared::Device;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use self::cases::{Case, Subject, Work};
use self::child::Task;
pub(super) use self::child::run_task;
use self::job::Job;
use self::machine::Machine;
use self::peers::Peers;
use self::privacy::Identity;
use self::workbench::{Gap, Workbench, message, require};
use super::{Selftest, status};
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{init_logging, shutdown_signal};
use crate::output::selftest::Training;
use crate::output::selftest_cases::{Outcome, Outcomes, Status};
use crate::output::{Mode, SelftestReport, Show, to_json};

/// Name of the comparison of all kernels, for `--only`.
const KERNELS: &str = "kernels";

/// A report with the results of the parts that have ended.
struct Report<'a> {
    selftest: &'a Selftest,
    context: &'a Context,
    path: &'a Path,
    identity: Identity,
    kernels: Option<SelftestReport>,
    training: Option<Training>,
    outcomes: Outcomes,
    gpu: Value,
    nvml: Value,
    nvml_in_job: Vec<Value>,
}

/// `selftest --report FILE` writes this object, and `--output json` prints it too.
/// A part that did not run is `null`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GpuReport<'a> {
    /// `version`, `passed`, `error`, `seconds`: The version of Fleetune, the verdict, what ended
    /// the report early, and its duration.
    version: &'a str,
    passed: bool,
    error: Option<String>,
    seconds: u64,
    /// `linux`, `driver`, `cpu`, `threads`, `memory_bytes`, and in `environment` the variables that
    /// choose the GPU and libraries. The report sets the two of CUDA itself, unless you have chosen
    /// a GPU with them.
    system: Value,
    /// `name`, `has_watchdog`, `memory_bytes_free`, and the size of the context by NVML:
    /// `context_bytes_opened`, `context_bytes` after all kernels ran, and
    /// `context_bytes_estimated`. `ptx_fallback` is the warning that the machine code did not load,
    /// or `null`.
    gpu: &'a Value,
    /// NVML's answers while the GPU is `idle` and after it is `opened`. Other programs appear by
    /// their process ids.
    ///
    /// `nvml.job`: Its answers at several times during the job.
    nvml: NvmlJson<'a>,
    /// `gpu`, and in `ops` each operation's difference from the CPU. `gpu` has the `host_link` and
    /// `host_link_error` of [the quick self-test](#quick-self-test).
    kernels: Option<Value>,
    /// The job, with `passed`, `steps`, and its losses, memory and speed as in a case.
    training: Option<Value>,
    /// A list of [cases](#cases-of-the-gpu-report).
    cases: Value,
}

#[derive(Serialize, JsonSchema)]
struct NvmlJson<'a> {
    #[serde(flatten)]
    outside_job: &'a Value,
    job: &'a [Value],
}

/// Runs all parts and writes `path`.
pub(super) fn write(selftest: &Selftest, path: &Path, context: &Context) -> Result<(), Failure> {
    let output = &context.output;
    let mut subjects = if selftest.quick { cases::tiny() } else { cases::real() };
    select(&mut subjects, &selftest.only)?;
    selftest.overwrite.file("--report", path, &selftest.python)?.release(output)?;
    let mut report = Report {
        selftest,
        context,
        path,
        identity: Identity::of_this_process(selftest.python.as_deref()),
        kernels: None,
        training: None,
        outcomes: Outcomes::default(),
        gpu: Value::Null,
        nvml: json!({}),
        nvml_in_job: Vec::new(),
    };
    report.save_unfinished()?;
    let ended = report.gather(&subjects);
    let json = report.save(ended.as_ref().err().map(message))?;
    let passed = json["passed"] == true;
    if output.mode == Mode::Json {
        output.json(json)?;
    } else {
        report.kernels.iter().try_for_each(|kernels| output.show(kernels))?;
        if !subjects.is_empty() {
            output.show(&report.outcomes)?;
        }
        report.training.iter().try_for_each(|training| output.show(training))?;
    }
    let verdict = match &ended {
        Err(Failure::Interrupted(_)) => "interrupted",
        _ if passed => "everything passed",
        _ => "not everything passed",
    };
    let file = path.display();
    output
        .note(&format!("{verdict}; wrote {file}; please attach it to an issue, whatever it says"));
    ended.and(status(passed))
}

fn is_selected(name: &str, only: &[String]) -> bool {
    only.is_empty() || only.iter().any(|text| name.contains(text))
}

/// Keeps the cases whose names contain one of the texts of `--only`, and the training that a
/// kept case with `int8_matmul` is compared with.
fn select(subjects: &mut Vec<Subject>, only: &[String]) -> Result<(), Failure> {
    let cases = subjects.iter().flat_map(|subject| &subject.cases);
    let names = Vec::from_iter([KERNELS].into_iter().chain(cases.map(|case| case.name.as_str())));
    if let Some(text) = only.iter().find(|text| !names.iter().any(|name| name.contains(*text))) {
        let failure = Failure::usage(&format!("--only: no case has `{text}` in its name"));
        return Err(failure.hint(format!("the cases are {}", names.join(", "))));
    }
    for subject in subjects.iter_mut() {
        let compares =
            |case: &Case| matches!(case.work, Work::Int8(_)) && is_selected(&case.name, only);
        let needed = subject.cases.iter().any(compares).then(|| subject.plain_training());
        subject
            .cases
            .retain(|case| is_selected(&case.name, only) || needed.as_ref() == Some(&case.name));
    }
    subjects.retain(|subject| !subject.cases.is_empty());
    Ok(())
}

impl Report<'_> {
    /// Writes the file and returns its content.
    fn save(&self, error: Option<String>) -> Result<Value, Failure> {
        let error = error.or_else(|| self.lack().map(|what| format!("{what}; `cases` says why")));
        let passed = error.is_none()
            && self.kernels.as_ref().is_none_or(SelftestReport::passed)
            && self.outcomes.passed();
        let mut json = to_json(&GpuReport {
            version: env!("CARGO_PKG_VERSION"),
            passed,
            error,
            seconds: self.context.begun.elapsed().as_secs(),
            system: machine::system(),
            gpu: &self.gpu,
            nvml: NvmlJson { outside_job: &self.nvml, job: &self.nvml_in_job },
            kernels: self.kernels.as_ref().map(Show::json),
            training: self.training.as_ref().map(Show::json),
            cases: self.outcomes.json(),
        });
        self.identity.remove_from(&mut json);
        let write = || {
            let mut file = File::create(self.path)?;
            file.write_all(format!("{json:#}\n").as_bytes())?;
            if file.metadata()?.is_file() { file.sync_all() } else { Ok(()) }
        };
        write().map_err(|error| Failure::io(self.path, &error))?;
        Ok(json)
    }

    /// Returns what a report lacks to prove anything, since cases that do not fit are skipped.
    fn lack(&self) -> Option<&'static str> {
        if self.selftest.only.is_empty() && self.training.is_none() {
            return Some("no job ran");
        }
        let is_skipped = |outcome: &Outcome| outcome.status == Status::Skipped;
        (self.kernels.is_none() && self.outcomes.0.iter().all(is_skipped)).then_some("nothing ran")
    }

    /// Keeps the results so far, in case the machine crashes. A pipe gets only the finished report.
    fn save_unfinished(&self) -> Result<(), Failure> {
        if self.path.metadata().is_ok_and(|it| !it.is_file()) {
            return Ok(());
        }
        self.save(Some("the report has not ended".into())).map(drop)
    }

    fn gather(&mut self, subjects: &[Subject]) -> Result<(), Failure> {
        let output = self.context.output;
        let (mut machine, gpu) = Machine::open()?;
        output.note(&format!("testing {}", gpu.name()));
        // A kernel may crash or hang, and then the file must name the GPU.
        self.gpu = machine.facts.clone();
        self.nvml = machine.nvml.clone();
        self.save_unfinished()?;
        if is_selected(KERNELS, &self.selftest.only) {
            output.note("comparing every kernel with the CPU");
            self.kernels = Some(self.selftest.compare(Some(&gpu))?);
        }
        machine.close(gpu);
        self.gpu = machine.facts.clone();
        if machine.facts["has_watchdog"] == true {
            output.note("this GPU has a display, which may freeze for moments");
        }
        if !machine.has_nvml {
            output.warn("NVML has no answers about this GPU, so the report lacks them");
        }
        init_logging("error");
        block_on_to_the_end(async {
            tokio::select! {
                ended = Box::pin(self.run_all(subjects, &machine)) => ended,
                () = shutdown_signal() => Err(Failure::Interrupted(None)),
            }
        })
    }

    async fn run_all(&mut self, subjects: &[Subject], machine: &Machine) -> Result<(), Failure> {
        let output = self.context.output;
        let total: usize = subjects.iter().map(|subject| subject.cases.len()).sum();
        let mut number = 0;
        for subject in subjects {
            let mut bench = Workbench::new(subject)?;
            for case in &subject.cases {
                number += 1;
                self.save_unfinished()?;
                output.note(&format!("[{number}/{total}] {}", case.name));
                let ended = Box::pin(self.run(case, subject, &mut bench, machine)).await;
                for outcome in outcomes_of(case, subject.scale, ended) {
                    output.note(&format!("  {}", outcome.line()));
                    self.outcomes.0.push(outcome);
                }
            }
        }
        Ok(())
    }

    /// Returns the figures of a case, each with the end of its name.
    async fn run(
        &mut self,
        case: &Case,
        subject: &Subject,
        bench: &mut Workbench,
        machine: &Machine,
    ) -> Result<Vec<(String, Value)>, Gap> {
        if case.uses_cublas && machine.cublas.is_none() {
            return Err(Gap::Skipped("found no cuBLAS that this GPU uses".into()));
        }
        let scratch = bench.scratch()?;
        let task = match &case.work {
            Work::Costs(sizes) => Task::Costs(*sizes),
            Work::Train(training) | Work::Int8(training) => {
                let (keys, run) = bench.recipe(training, machine.free, scratch.path())?;
                let capability = Some(machine.capability);
                if let Some(why) = run.recipe.int8_obstacle(&run.spec, Device::Cuda, capability) {
                    return Err(Gap::Skipped(why.to_string()));
                }
                bench.require_weights().await?;
                let tokens = run.recipe.batching.micro_batch * training.batches * training.tokens;
                Task::Train { keys, tokens, out: scratch.path().join("out") }
            }
            Work::Serve(sizes) => {
                require(sizes.estimate(&bench.spec), machine.free, "GPU memory")?;
                bench.require_weights().await?;
                Task::Serve { model: bench.model(), sizes: *sizes }
            }
            Work::Peer(peer, training) => {
                let python = self.python()?;
                let (keys, _) = bench.recipe(training, machine.free, scratch.path())?;
                bench.require_weights().await?;
                let peers = Peers {
                    python: &python,
                    folder: scratch.path(),
                    allows_cpu: self.selftest.quick,
                };
                let figures = peers.train(peer, &keys).await.map_err(Gap::Failed)?;
                return match figures["skipped"].as_str() {
                    Some(why) => Err(Gap::Skipped(why.into())),
                    None => Ok(vec![(String::new(), figures)]),
                };
            }
            Work::Job(training) => {
                if self.kernels.as_ref().is_some_and(|kernels| !kernels.passed()) {
                    return Err(Gap::Skipped(
                        "a kernel differs, so the job might wait for another GPU".into(),
                    ));
                }
                let (_, planned) = bench.recipe(training, machine.free, scratch.path())?;
                bench.require_weights().await?;
                // The coordinator and the agent each store the model.
                bench.require_disk(2)?;
                let job = Job { planned, machine, samples: &mut self.nvml_in_job };
                let mut ended = Box::pin(job.run(scratch.path(), &self.context.output)).await?;
                let alone = self.outcomes.figures_of(&subject.plain_training());
                ended.tokens_per_second_predicted =
                    alone.and_then(|figures| figures["tokens_per_second_predicted"].as_f64());
                return Ok(vec![(String::new(), self.training.insert(ended).json())]);
            }
        };
        let cublas = machine.cublas.as_deref().filter(|_| case.uses_cublas);
        let mut all = task.run(cublas).await.map_err(Gap::Failed)?;
        if let (Work::Int8(_), [(_, figures)]) = (&case.work, &mut all[..]) {
            let without = self.outcomes.figures_of(&subject.plain_training());
            int8::judge(figures, without, self.selftest.quick)?;
        }
        Ok(all)
    }

    /// Returns the program of `--python`, so that it is found from another folder too.
    fn python(&self) -> Result<PathBuf, Gap> {
        let python = self.selftest.python.as_ref();
        let python = python.ok_or_else(|| Gap::Skipped("needs --python".into()))?;
        match python.components().count() {
            1 => Ok(python.clone()),
            _ => Ok(std::path::absolute(python).map_err(|error| Failure::io(python, &error))?),
        }
    }
}

fn outcomes_of(case: &Case, scale: u32, ended: Result<Vec<(String, Value)>, Gap>) -> Vec<Outcome> {
    let is_own = !matches!(case.work, Work::Peer(..));
    let outcome = |suffix: &str, status, reason, figures| Outcome {
        case: format!("{}{suffix}", case.name),
        is_own,
        status,
        reason,
        figures,
    };
    let measured = |(suffix, mut figures): (String, Value)| {
        figures["scale"] = scale.into();
        for key in ["tokens_per_second", "tokens_per_second_predicted"] {
            if let Some(speed) = figures[key].as_f64() {
                figures[key] = (speed / f64::from(scale)).into();
            }
        }
        let flaw = flaw_of(&figures);
        let status = if flaw.is_some() { Status::Failed } else { Status::Measured };
        outcome(&suffix, status, flaw, figures)
    };
    match ended {
        Ok(all) => all.into_iter().map(measured).collect(),
        Err(Gap::Skipped(why)) => vec![outcome("", Status::Skipped, Some(why), json!({}))],
        Err(Gap::Failed(why)) => vec![outcome("", Status::Failed, Some(why), json!({}))],
    }
}

/// Returns what is wrong with a case that has ended.
fn flaw_of(figures: &Value) -> Option<String> {
    if let Some((kernel, _)) = figures["banned_kernels"].as_object().and_then(|it| it.iter().next())
    {
        return Some(format!("the kernel `{kernel}` is banned"));
    }
    let [peak, estimate] =
        ["memory_bytes_peak", "memory_bytes_estimated"].map(|key| figures[key].as_u64());
    if estimate.is_some() && peak > estimate {
        return Some("the peak of memory exceeds the estimate".into());
    }
    (figures["passed"] == false).then(|| "the loss did not fall".into())
}
