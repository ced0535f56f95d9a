//! Seeded fleets and jobs.

use fleetune_estimate::known_config;
use fleetune_scheduler::state::Command;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::{ByteSize, JobSpec, ModelSpec, Offer, Work};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::scenario::{Fleet, GIB, gpu, model, name, needs, of, recipe};

pub(super) struct Draws(ChaCha8Rng);

impl Draws {
    pub(super) const AGENTS: usize = 4;

    pub(super) fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    pub(super) fn below(&mut self, count: usize) -> usize {
        self.0.random_range(0..count)
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    /// Returns idle agents on two machines, named `gpu0` and so on.
    pub(super) fn fleet(&mut self) -> Fleet {
        let mut fleet = Fleet::new();
        (fleet.version, fleet.stopwatch) = (env!("CARGO_PKG_VERSION"), Some((1, 0)));
        let hosts = [(); 2].map(|()| self.pick(&[12, 16, 32, 64]));
        let programs = [(); 2].map(|()| self.pick(&[None, Some(1), Some(9)]));
        for number in 0..Self::AGENTS {
            let host = self.below(hosts.len());
            let offer = Offer {
                host_id: Some(host as u64),
                host_memory_bytes: Some(ByteSize(hosts[host] * GIB)),
                labels: self.one_in(2).then(|| "lab".to_owned()).into_iter().collect(),
                max_jobs_per_gpu: self.one_in(3).then_some(2),
                ..gpu(self.pick(&[7.65, 9.64, 9.64, 19.52]))
            };
            fleet.join_with(&format!("gpu{number}"), offer, &[]);
            let programs_bytes = programs[host].map(|gib| ByteSize(gib * GIB));
            let whole_machine = programs_bytes.is_some();
            let link = HostLink { whole_machine, programs_bytes, ..HostLink::default() };
            let agent = name(&format!("gpu{number}"));
            fleet.apply_now(Command::HostLink { agent, link }).reply.unwrap();
        }
        fleet
    }

    /// Returns a training of a model at real size, without the fleet's defaults.
    pub(super) fn training(&mut self) -> JobSpec {
        let name = self.pick(&["llama-3.2-1b", "llama-3.1-8b", "llama-3.1-8b", "qwen3-32b"]);
        let model = ModelSpec::from_hf_config(&known_config(name).unwrap()).unwrap();
        let keys = [
            self.pick(&["load_in_4bit: true", "load_in_4bit: true", "use_dora: true"]),
            self.pick(&["task: sft", "task: dpo", "optim: paged_adamw_8bit"]),
            self.pick(&[
                "max_length: 512",
                "max_length: 8192",
                "max_length: 15000",
                "max_length: 30000",
            ]),
            self.pick(&["", "layer_offloading: true"]),
            self.pick(&["", "", "labels: [lab]"]),
        ];
        let keys = format!("dtype: bfloat16\nper_device_train_batch_size: 1\n{}", keys.join("\n"));
        let recipe = Box::new(recipe(&keys).fit_model(&model).unwrap());
        JobSpec { work: Work::Train { recipe }, model, ..needs(0.0) }
    }

    /// Returns a GPU of some age whose memory ranges from a little too small for `need` to 2 GiB more.
    pub(super) fn gpu_near(&mut self, need: ByteSize) -> Offer {
        let mut offer = Offer { host_memory_bytes: Some(ByteSize(128 * GIB)), ..gpu(1.0) };
        offer.gpu.compute_capability = Some(self.pick(&[(7, 5), (8, 6), (8, 9), (12, 0)]));
        offer.gpu.vram_bytes_total = need;
        offer.gpu.vram_bytes_total.0 = need.0 + offer.gpu.margin().0 - GIB / 8;
        offer.gpu.vram_bytes_total.0 += self.below(2048) as u64 * (GIB / 1024);
        offer
    }

    /// Returns a training of 1B, of which a GPU may hold two.
    pub(super) fn small_training(&mut self, user: &str, priority: i32) -> JobSpec {
        let keys = [
            self.pick(&[
                "max_length: 256\nper_device_train_batch_size: 1",
                "max_length: 8192\nper_device_train_batch_size: 4\nactivation_offloading: true",
                "max_length: 8192\nper_device_train_batch_size: 8\nlayer_offloading: true",
            ]),
            self.pick(&["", "anti_affinity: x"]),
            self.pick(&["", "", "labels: [lab]"]),
        ];
        let recipe = Box::new(recipe(&keys.join("\n")).fit_model(&model()).unwrap());
        of(user, JobSpec { priority, work: Work::Train { recipe }, ..needs(0.0) })
    }
}
