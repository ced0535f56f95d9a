//! Format of the JSON file with the stub's answers.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Answers for the whole machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answers {
    /// Status returned by every call, if not 0. 9 means that the driver is not loaded.
    pub error: u32,
    /// GPUs of the machine.
    pub gpus: Vec<GpuAnswer>,
}

/// State of one GPU.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuAnswer {
    /// Product name, such as `NVIDIA GeForce RTX 3080`.
    pub name: String,
    /// UUID, such as `GPU-1`.
    pub uuid: String,
    /// Total memory in bytes.
    pub total: u64,
    /// Memory reserved by the driver in bytes.
    pub reserved: u64,
    /// Memory in use in bytes. Processes with `trainer` or `starts_at_ms` add theirs while they run.
    pub used: u64,
    /// Compute capability.
    pub compute: (i32, i32),
    /// Compute processes.
    pub processes: Vec<ProcessAnswer>,
    /// Folder in which processes behind the stand-in for the driver publish their allocations
    /// (`FLEETUNE_STAND_IN_USAGE_DIR`). Each running one is listed with those and a context.
    pub usage_dir: Option<PathBuf>,
    /// Graphics processes.
    pub graphics: Vec<ProcessAnswer>,
    /// Status returned instead of the two lists, if not 0. 4 means no permission.
    pub processes_error: u32,
    /// GPU utilisation in percent, if it is more than the sum of the processes' values.
    pub utilization: u32,
    /// Power state, 0 to 15. A busy compute process raises an idle state (8 and above) to P2, at
    /// whose clock graphics processes need an eighth of the time.
    pub performance_state: Option<u32>,
    /// Period of utilisation samples in ms. `nvml.h` gives 1/6 s, which is the default, to 1 s.
    pub sample_period_ms: Option<u64>,
    /// Time in ms. If absent: the time since the library was first initialised.
    pub clock_ms: Option<u64>,
    /// Driver of the host, if the caller is in a container with its own process ids.
    pub container: Option<Driver>,
    /// Temperature in °C.
    pub celsius: Option<u32>,
    /// Power draw in milliwatts.
    pub milliwatts: Option<u32>,
    /// Throttle reasons as NVIDIA's bit mask. 32 means heat.
    pub throttle: u64,
    /// Slowdown temperature in °C.
    pub celsius_slowdown: Option<u32>,
    /// Xid number of an error event.
    pub xid: Option<u64>,
    /// MIG instances of the GPU.
    ///
    /// Each instance has its own name, UUID, memory and processes. All other values come from the
    /// GPU. An instance with the error 6 is a free slot.
    pub instances: Option<Vec<Self>>,
    /// Status returned by every call for this GPU, if not 0. 15 means that the GPU has fallen off
    /// the bus.
    pub error: u32,
}

/// Kind of kernel modules, which decides what a container sees. With both, utilisation samples have
/// the host's process ids (HAMi-core issue 112).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Driver {
    /// Lists all processes by the host's ids (nvidia-docker issue 1483).
    Proprietary,
    /// Lists only the container's processes, by their ids in it (`gpuGetProcWithObject` and
    /// `os_find_ns_pid` in open-gpu-kernel-modules).
    Open,
}

const GIB: u64 = 1 << 30;

impl GpuAnswer {
    /// Returns a consumer GPU with 10 GiB.
    #[must_use]
    pub fn rtx_3080() -> Self {
        Self::of("NVIDIA GeForce RTX 3080", 10 * GIB, (8, 6))
    }

    /// Returns an RTX 3080 whose desktop starts after 2 s, takes 600 MiB, and keeps it at 36 % in P8.
    #[must_use]
    pub fn quiet_desktop() -> Self {
        let answers: Answers =
            serde_json::from_str(include_str!("../quiet-desktop.json")).expect("valid answers");
        answers.gpus.into_iter().next().expect("a GPU")
    }

    /// Returns a workstation GPU with 20 GiB.
    #[must_use]
    pub fn rtx_4000_ada() -> Self {
        Self::of("NVIDIA RTX 4000 Ada Generation", 20 * GIB, (8, 9))
    }

    /// Returns a consumer GPU with 24 GiB.
    #[must_use]
    pub fn rtx_3090() -> Self {
        Self::of("NVIDIA GeForce RTX 3090", 24 * GIB, (8, 6))
    }

    /// Returns a server GPU with 40 GiB and two MIG instances of 19.5 and 4.75 GiB.
    #[must_use]
    pub fn a100_divided() -> Self {
        let whole = Self::of("NVIDIA A100-PCIE-40GB", 40 * GIB, (8, 0));
        let instance = |number: u32, profile: &str, total| Self {
            name: format!("{} MIG {profile}", whole.name),
            uuid: format!("MIG-{number}"),
            total,
            reserved: 16 << 20,
            ..Self::default()
        };
        let instances =
            vec![instance(0, "3g.20gb", 39 * (GIB / 2)), instance(1, "1g.5gb", 19 * (GIB / 4))];
        Self { instances: Some(instances), ..whole }
    }

    fn of(name: &str, total: u64, compute: (i32, i32)) -> Self {
        Self {
            name: name.into(),
            uuid: "GPU-1".into(),
            total,
            reserved: 1 << 28,
            compute,
            celsius: Some(45),
            milliwatts: Some(30_000),
            celsius_slowdown: Some(98),
            ..Self::default()
        }
    }

    /// Adds a compute process.
    #[must_use]
    pub fn with(mut self, name: &str, pid: u32, used: u64) -> Self {
        self.used += used;
        self.processes.push(ProcessAnswer {
            pid,
            used: Some(used),
            name: name.into(),
            ..ProcessAnswer::default()
        });
        self
    }

    /// Adds the trainers of the agent that calls the library. Each of them uses `used` bytes.
    #[must_use]
    pub fn with_trainers(mut self, used: u64) -> Self {
        self.processes.push(ProcessAnswer {
            trainer: true,
            used: Some(used),
            ..ProcessAnswer::default()
        });
        self
    }
}

/// Process on a GPU.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessAnswer {
    /// Process id.
    pub pid: u32,
    /// `true` if the entry stands for every child of the calling process, which are an agent's
    /// trainers. `pid` is ignored then.
    pub trainer: bool,
    /// `true` if the process is in the caller's container, as trainers are. `pid` is its id there.
    pub contained: bool,
    /// Time of the GPU's clock before which the process does not exist.
    pub starts_at_ms: Option<u64>,
    /// Memory use in bytes, if the driver reports it. The process gets no more than is free.
    pub used: Option<u64>,
    /// Path of the program, such as `/usr/bin/blender`.
    pub name: String,
    /// GPU utilisation of the process in percent.
    pub utilization: u32,
}
