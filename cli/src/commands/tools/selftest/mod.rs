//! `fleetune selftest`.

mod model;
pub(crate) mod report;

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use fleetune_agent::VISIBLE_DEVICES;
use fleetune_compute::device::visible_gpus;
use fleetune_compute::gpu::Gpu;
use fleetune_compute::gpu::crashes::{CRASHED_KERNELS, crashed_kernels};
use fleetune_compute::gpu::fault::describe_ptx_fallback;
use fleetune_compute::ops::{Backend, Cuda};
use fleetune_compute::selftest::Size;
use fleetune_compute::selftest::on_request::screen_all;
use fleetune_compute::tensor::DType;
use fleetune_compute::{open_backend, open_gpu, selftest};
use fleetune_shared::host_link::HostLink;
use fleetune_shared::recipe::Dtype;
use fleetune_shared::{ByteSize, Device};
use fleetune_train::host_link::measure_host_link;
use schemars::JsonSchema;
use serde::Serialize;

use self::model::ModelReport;
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::context::Context;
use crate::output::selftest::{GpuFacts, HostFindings, Operations};
use crate::output::{SelftestReport, to_json};

/// Compare every operation of the engine with its reference, and time it.
///
/// The inputs are fixed and have the size of a SmolLM2-135M block. The exit status is 1 if a result
/// differs. With a GPU, it also measures the bus and the host memory that can be locked.
#[derive(Debug, Args)]
pub(crate) struct Selftest {
    /// Device to compute on [default: cpu; with --report: cuda]
    #[arg(long)]
    device: Option<DeviceArg>,
    /// Data type of activations [default: both on a GPU, float32 on the CPU]
    #[arg(long)]
    dtype: Option<Activations>,
    /// Index of the GPU in nvidia-smi [default: the first visible one]
    #[arg(long)]
    gpu: Option<usize>,
    /// Also measure training and serving at real shapes, and write a file that can be published
    ///
    /// It takes about ten minutes. With --quick, tensors and model are tiny.
    ///
    /// It runs on random weights with the shapes of the predicted benchmarks, and writes one model
    /// at a time to TMPDIR or /var/tmp. A case that does not fit the GPU, host memory or the disk
    /// is skipped, and a failed one does not end the others. The exit status is 1 if a kernel
    /// differs, a case of Fleetune fails, a peak exceeds its estimate, the case `job/qwen-0.5b` is
    /// skipped, or nothing ran. Without this flag, `--device cuda` only compares the kernels.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Python with TRL, and perhaps Unsloth, which then train on the same rows for the report
    ///
    /// It trains the 0.5B and the 8B model, and needs `pip install trl peft bitsandbytes`.
    #[arg(long, value_name = "PROGRAM", requires = "report")]
    python: Option<PathBuf>,
    /// Run only the cases of the report whose names contain one of these texts, such as llama-8b
    ///
    /// `kernels` compares all kernels. `costs` times a launch, a wait, the memory's bandwidth and the
    /// matrix multiplications of an 8B model.
    ///
    /// `train/MODEL` trains LoRA or QLoRA on 2 × 2,048 tokens, or on one row if two do not fit;
    /// `train/llama-8b/short` has 2 × 200 tokens, and `train/llama-8b/offloaded` has 16,384 with
    /// `activation_offloading`. `train/MODEL/int8` adds `int8_matmul`, and says whether that pays; it
    /// also selects `train/MODEL`.
    ///
    /// `grpo/qwen-0.5b` samples 64 completions of 256 tokens. `serve/MODEL/…` decodes 1 and 64
    /// completions, and a prompt of 4,096 tokens. `job/qwen-0.5b` trains 30 steps in the sandbox of
    /// a temporary agent. Cases that end in `/cublas` use cuBLAS if the machine has it; all others
    /// but the job run without.
    #[arg(long, value_name = "TEXT", value_delimiter = ',', requires = "report")]
    only: Vec<String>,
    /// Run one case of a report
    #[arg(long, value_name = "JSON", hide = true)]
    task: Option<String>,
    /// Print the GPUs that CUDA sees
    #[arg(long, hide = true)]
    list_gpus: bool,
    /// Compare the logits of this model with those of candle-transformers instead: a folder of
    /// safetensors, or a model of the Hugging Face hub
    ///
    /// It compares up to 24 tokens, and needs weights that are not quantised and 6 bytes of host
    /// memory for each parameter. A family that candle-transformers lacks is refused at once. It also
    /// lacks some variants of RoPE scaling, so a model with one can differ without a fault.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["report", "quick"])]
    model: Option<PathBuf>,
    /// Only check that the device computes correct results, in about a second; with --report,
    /// use tiny sizes
    ///
    /// It finds only the kernels that fail on small tensors, not those that fail at a job's sizes.
    #[arg(long)]
    quick: bool,
    /// Do not measure the bus and the memory that can be locked
    #[arg(long, hide = true, requires = "quick", conflicts_with = "report")]
    only_kernels: bool,
    /// Time for each operation in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 200)]
    time: u64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Activations {
    /// f32
    Float32,
    /// bf16, as with bf16 weights
    Bfloat16,
}

impl Selftest {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        if let Some(task) = &self.task {
            return context.output.json(report::run_task(task)?);
        }
        if self.list_gpus {
            return context.output.json(serde_json::json!(visible_gpus()?.unwrap_or_default()));
        }
        let default = if self.report.is_some() { DeviceArg::Cuda } else { DeviceArg::Cpu };
        let device = self.device.unwrap_or(default);
        // An agent counts GPUs as nvidia-smi does, so a report does too.
        let is_unchosen = self.report.is_some() && std::env::var_os(VISIBLE_DEVICES).is_none();
        let index = self.gpu.or(is_unchosen.then_some(0));
        if let Some(index) = index.filter(|_| device != DeviceArg::Cpu) {
            see_only(index)?;
        }
        if let Some(file) = &self.report {
            if device == DeviceArg::Cpu {
                return Err(Failure::usage("--report tests a GPU; leave out --device cpu"));
            }
            return report::write(&self, file, context);
        }
        if let Some(model) = &self.model {
            // The self-test lists the bans itself.
            crate::fleet::init_logging("error");
            let device = device.resolve(&context.output);
            let dtypes: Vec<_> = self.dtypes(device == Device::Cuda).map(|it| it.1).collect();
            let report = ModelReport::of(context, model, device, &dtypes)?;
            context.output.show(&report)?;
            return status(report.passed());
        }
        let gpu = match device {
            DeviceArg::Cpu => None,
            DeviceArg::Cuda => Some(open_gpu(0)?),
            DeviceArg::Auto => match visible_gpus()? {
                Some(gpus) if !gpus.is_empty() => Some(open_gpu(0)?),
                _ => None,
            },
        };
        if let Some(warning) = gpu.as_deref().and_then(describe_ptx_fallback) {
            context.output.warn(&warning);
        }
        if self.quick {
            return self.check(gpu.as_ref(), context);
        }
        let tested = self.compare(gpu.as_ref())?;
        context.output.show(&tested)?;
        status(tested.passed())
    }

    /// Runs the check with which every process opens a device, with the cases for images, and
    /// prints what it bans.
    fn check(&self, gpu: Option<&Arc<Gpu>>, context: &Context) -> Result<(), Failure> {
        for (_, dtype, elements) in self.dtypes(gpu.is_some()) {
            match gpu {
                Some(gpu) => screen(&Cuda::new(gpu.clone(), elements), context)?,
                None => selftest::check(&*open_backend(Device::Cpu, 0, dtype)?)?,
            }
        }
        let name = gpu.map_or("CPU", |gpu| gpu.name());
        let bans = gpu.map(|gpu| gpu.bans()).unwrap_or_default();
        for (kernel, why) in &bans {
            context.output.note(&format!("the kernel `{kernel}` is banned ({why})"));
        }
        let crashed = crashed_kernels();
        if !crashed.is_empty() {
            context.output.note(&format!(
                "agents and `--device auto` ban the crashing kernels by themselves; for `--device cuda`, \
                 set FLEETUNE_BANNED_KERNELS={}",
                crashed.join(",")
            ));
        }
        let host = gpu.filter(|_| !self.only_kernels).map(measure_host);
        let host = host.inspect(|it| context.output.note(&it.line())).unwrap_or_default();
        let passed = bans.is_empty();
        let verdict = match passed {
            true => "all results are correct",
            false => {
                "some kernels have failed their check and are banned on this GPU; work that needs one uses \
                 a slower kernel, or is refused"
            }
        };
        let json = to_json(&QuickTest {
            device: name,
            passed,
            banned_kernels: bans,
            crashed_kernels: crashed,
            ptx_fallback: gpu.and_then(|gpu| describe_ptx_fallback(gpu)),
            host_link: host.link,
            host_link_error: host.error,
        });
        context.output.done(&format!("{name}: {verdict}"), json)?;
        status(passed)
    }

    /// Returns the data types to test: name, and type of the recipe and of the elements.
    fn dtypes(&self, on_gpu: bool) -> impl Iterator<Item = (&'static str, Dtype, DType)> {
        let all = match (self.dtype, on_gpu) {
            (Some(dtype), _) => vec![dtype],
            (None, true) => vec![Activations::Float32, Activations::Bfloat16],
            (None, false) => vec![Activations::Float32],
        };
        all.into_iter().map(|activations| match activations {
            Activations::Float32 => ("float32", Dtype::Float32, DType::F32),
            Activations::Bfloat16 => ("bfloat16", Dtype::Bfloat16, DType::BF16),
        })
    }

    /// Compares and times all operations.
    fn compare(&self, gpu: Option<&Arc<Gpu>>) -> Result<SelftestReport, Failure> {
        let facts = gpu.map(facts).transpose()?;
        let (size, each) = match self.quick {
            true => (Size::small(), Duration::ZERO),
            false => (Size::smollm2(), Duration::from_millis(self.time)),
        };
        let mut operations = Vec::new();
        for (name, dtype, elements) in self.dtypes(gpu.is_some()) {
            // That of a GPU is unchecked, so that wrong results are listed.
            let backend: Arc<dyn Backend> = match gpu {
                Some(gpu) => Arc::new(Cuda::new(gpu.clone(), elements)),
                None => open_backend(Device::Cpu, 0, dtype)?,
            };
            let mut reports = selftest::run(&*backend, &size, each)?;
            reports.extend(selftest::run_other_kernels(&*backend)?);
            operations.push(Operations { dtype: name, reports });
        }
        // After the operations, which name a wrong kernel and end the GPU's idle power state.
        let facts =
            facts.zip(gpu).map(|(facts, gpu)| GpuFacts { host: measure_host(gpu), ..facts });
        Ok(SelftestReport { gpu: facts, operations })
    }
}

/// Bans the kernels that fail their check. After a crash, only a new process can use the GPU, so the
/// program starts again without the suspected kernels.
fn screen(cuda: &Cuda, context: &Context) -> Result<(), Failure> {
    let before = crashed_kernels();
    let Err(error) = screen_all(cuda) else { return Ok(()) };
    let crashed = crashed_kernels();
    if crashed == before {
        return Err(error.into());
    }
    let list = crashed.join(",");
    let cause = cuda.gpu().health().err().unwrap_or(error);
    context.output.warn(&format!("a kernel has crashed: {cause}; checking again without {list}"));
    let error = start_again(&[(CRASHED_KERNELS, &list)]);
    Err(Failure::new("io", format!("starting the check again: {error}")))
}

/// Describes a GPU on which this process has allocated nothing yet.
fn facts(gpu: &Arc<Gpu>) -> Result<GpuFacts, Failure> {
    let properties = gpu.properties().clone();
    let used = ByteSize(properties.memory_bytes_total.saturating_sub(gpu.free()?.0));
    let cublas = Cuda::new(gpu.clone(), DType::BF16).cublas_path().map(PathBuf::from);
    Ok(GpuFacts { properties, used, cublas, host: HostFindings::default() })
}

/// Measures the bus and the memory that can be locked. A GPU computes without either, so an error is only shown.
fn measure_host(gpu: &Arc<Gpu>) -> HostFindings {
    let (link, error) = measure_host_link(gpu);
    HostFindings { link, error }
}

fn status(passed: bool) -> Result<(), Failure> {
    if passed { Ok(()) } else { Err(Failure::Status(ExitCode::FAILURE)) }
}

/// Makes the GPU with this index in nvidia-smi the only one of this process and its children, by
/// starting the program again. CUDA counts from the fastest GPU unless it is told otherwise.
fn see_only(index: usize) -> Result<(), Failure> {
    let index = index.to_string();
    let wanted = [("CUDA_DEVICE_ORDER", "PCI_BUS_ID"), (VISIBLE_DEVICES, &index)];
    if wanted.iter().all(|(name, value)| std::env::var(name).is_ok_and(|found| found == *value)) {
        return Ok(());
    }
    Err(Failure::new("io", format!("selecting GPU {index}: {}", start_again(&wanted))))
}

/// Replaces this process by the same command with further variables. Returns only after an error.
fn start_again(variables: &[(&str, &str)]) -> std::io::Error {
    let mut again = Command::new(fleetune_agent::own_program());
    again.args(std::env::args_os().skip(1)).envs(variables.iter().copied()).exec()
}

/// `selftest --quick` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct QuickTest<'a> {
    /// `device`, `passed`: The tested device and the verdict.
    device: &'a str,
    passed: bool,
    /// The kernels that failed a check, with the reason for each.
    banned_kernels: BTreeMap<String, String>,
    /// Those among them that are suspected of a crash.
    crashed_kernels: Vec<String>,
    /// The warning that the machine code did not load, or `null`.
    ptx_fallback: Option<String>,
    /// `bus_bytes_per_second` and `lockable_bytes`, as [an agent](#agents) has them.
    host_link: HostLink,
    /// Why one of their measurements failed, or `null`.
    host_link_error: Option<String>,
}
