//! The real probe and policy on the stub of NVML, with a simulated clock.

use fleetune_shared::{ByteSize, OwnerActivity};
use fleetune_stub_nvml::{Answers, Driver, GpuAnswer, ProcessAnswer, Stub};
use fleetune_test_support::in_child_process;
use tempfile::TempDir;

use super::*;
use crate::GpuSettings;
use crate::reservations::Reservation;

const MIB: u64 = 1 << 20;
/// IDs that no process of this machine has.
const OWNER: u32 = 4_190_001;
const TRAINER: u32 = 4_190_500;
/// The host, and a container on each kind of driver.
const PLACES: [Option<Driver>; 3] = [None, Some(Driver::Proprietary), Some(Driver::Open)];

/// Agent on an RTX 3080 of 10,240 MiB.
struct TestAgent {
    /// Answers of the next poll. `used` has only the memory of no process.
    gpu: GpuAnswer,
    watcher: GpuWatcher,
    stub: Stub,
    now_ms: u64,
    offer: Offer,
    _folder: TempDir,
}

fn clock(uptime_ms: u64) -> ClockReading {
    ClockReading { wall: Timestamp::UNIX_EPOCH.to_zoned_datetime(TimeZone::UTC), uptime_ms }
}

fn process(pid: u32, mib: u64, utilization: u32) -> ProcessAnswer {
    let used = Some(mib * MIB);
    ProcessAnswer { pid, used, utilization, starts_at_ms: Some(0), ..ProcessAnswer::default() }
}

fn trainer(pid: u32, mib: u64, utilization: u32) -> ProcessAnswer {
    ProcessAnswer { contained: true, ..process(pid, mib, utilization) }
}

/// Runs `story` on the host and in both kinds of container.
fn everywhere(gpu: &GpuAnswer, story: impl Fn(&mut TestAgent)) {
    in_child_process(&[], || {
        for container in PLACES {
            eprintln!("container: {container:?}");
            story(&mut TestAgent::new(GpuAnswer { container, ..gpu.clone() }));
        }
    });
}

impl TestAgent {
    fn new(gpu: GpuAnswer) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let gpu = GpuAnswer { clock_ms: Some(0), ..gpu };
        let answers = Answers { gpus: vec![gpu.clone()], ..Answers::default() };
        let stub = Stub::install(folder.path(), &answers).unwrap();
        let library = fleetune_stub_nvml::library().unwrap();
        let probe =
            Probe::open_with(&GpuSettings::default(), Some(library.as_os_str()), |_| Ok(()));
        let mut watcher = GpuWatcher::new(
            probe.unwrap(),
            OwnerPolicy::default(),
            TimeZone::UTC,
            Reservations::default(),
        );
        let offer = watcher.poll_at(&clock(0)).offer;
        Self { gpu, watcher, stub, now_ms: 0, offer, _folder: folder }
    }

    /// Lets `time` pass, and measures if that is due. Returns whether the GPU is available.
    fn after(&mut self, time: Duration) -> bool {
        self.now_ms += time.as_millis() as u64;
        let gpu = GpuAnswer { clock_ms: Some(self.now_ms), ..self.gpu.clone() };
        self.stub.answer(&Answers { gpus: vec![gpu], ..Answers::default() }).unwrap();
        if self.watcher.is_due(self.now_ms) {
            self.offer = self.watcher.poll_at(&clock(self.now_ms)).offer;
        }
        self.offer.availability.is_available()
    }

    fn poll(&mut self) -> bool {
        self.after(POLL_INTERVAL)
    }

    /// Ends the only job, and asserts that the GPU is lent again after the ten minutes of idle time.
    #[track_caller]
    fn leaves_for_the_idle_time(&mut self, job: Reservation) {
        drop(job);
        self.gpu.processes.retain(|process| process.pid != TRAINER);
        assert!(!self.poll() && !self.after(Duration::from_secs(595)), "{:?}", self.offer);
        self.becomes(true, 5);
    }

    /// Asserts that the GPU is available, or is not, at each poll of the next `seconds`.
    #[track_caller]
    fn stays(&mut self, is_available: bool, seconds: u64) {
        for _ in 0..2 * seconds {
            assert_eq!(self.poll(), is_available, "at {} ms: {:?}", self.now_ms, self.offer);
        }
    }

    /// Asserts that the GPU becomes available, or unavailable, within `seconds`.
    #[track_caller]
    fn becomes(&mut self, is_available: bool, seconds: u64) {
        assert!((0..2 * seconds).any(|_| self.poll() == is_available), "{:?}", self.offer);
    }

    #[track_caller]
    fn activity(&self) -> &OwnerActivity {
        match &self.offer.availability {
            Availability::Owner { activity, .. } => activity,
            other => panic!("{other:?}"),
        }
    }

    fn others_mib(&self) -> u64 {
        self.offer.vram_bytes_foreign.0 / MIB
    }

    fn reserve(&self, mib: u64) -> Reservation {
        self.watcher.reservations.add(Some(ByteSize(mib * MIB)))
    }

    /// Starts a trainer that holds its reservation and keeps the GPU busy.
    fn train(&mut self, pid: u32, mib: u64) -> Reservation {
        let reservation = self.reserve(mib);
        reservation.set_pid(pid);
        self.gpu.processes.push(trainer(pid, mib, 100));
        reservation
    }
}

#[test]
fn a_running_job_leaves_for_an_owner_who_takes_memory() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let _job = agent.train(TRAINER, 3000);
        agent.stays(true, 5);
        agent.gpu.processes[0].utilization = 10;
        agent.gpu.graphics.push(process(OWNER, 6000, 90));
        agent.becomes(false, 1);
        let OwnerActivity::Programs { vram_bytes, .. } = agent.activity() else { panic!() };
        assert_eq!((vram_bytes.0 / MIB, agent.others_mib()), (6000, 6000));
    });
}

#[test]
fn a_notebook_that_would_fit_the_reservation_is_the_owner_too() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let _job = agent.train(TRAINER, 6000);
        agent.stays(true, 1);
        agent.gpu.processes.push(process(OWNER, 2000, 0));
        agent.becomes(false, 1);
        assert_eq!(agent.others_mib(), 2000);
    });
}

#[test]
fn without_a_job_the_owners_memory_makes_the_gpu_unavailable() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        agent.gpu.graphics.push(process(OWNER, 6000, 0));
        agent.becomes(false, 1);
        // A paused game never joins the baseline, and the owner has time to start another.
        agent.stays(false, 40);
        agent.gpu.graphics.clear();
        agent.stays(false, 5);
    });
}

#[test]
fn load_beside_a_job_counts_at_each_period_of_samples() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        for sample_period_ms in [167, 1000].map(Some) {
            let container = agent.gpu.container;
            *agent =
                TestAgent::new(GpuAnswer { sample_period_ms, container, ..GpuAnswer::rtx_3080() });
            let _job = agent.train(TRAINER, 3000);
            agent.stays(true, 5);
            agent.gpu.processes[0].utilization = 50;
            agent.gpu.graphics.push(process(OWNER, 100, 50));
            agent.stays(true, 2);
            agent.becomes(false, 3);
            assert_eq!(agent.activity(), &OwnerActivity::Load { percent: 50 });
        }
    });
}

#[test]
fn a_process_that_worked_before_the_job_is_not_taken_for_it() {
    everywhere(&GpuAnswer { sample_period_ms: Some(1000), ..GpuAnswer::rtx_3080() }, |agent| {
        agent.gpu.graphics.push(process(OWNER, 100, 5));
        agent.stays(true, 2);
        let _job = agent.train(TRAINER, 3000);
        agent.stays(true, 5);
        agent.gpu.processes[0].utilization = 10;
        agent.gpu.graphics[0].utilization = 90;
        agent.becomes(false, 5);
        assert_eq!(agent.activity(), &OwnerActivity::Load { percent: 90 });
    });
}

#[test]
fn the_last_sample_of_a_short_burst_does_not_stand_for_ever() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let _job = agent.train(TRAINER, 3000);
        agent.gpu.graphics.push(process(OWNER, 100, 50));
        agent.stays(true, 1);
        agent.gpu.processes[0].utilization = 0;
        agent.gpu.graphics[0].utilization = 0;
        agent.stays(true, 10);
    });
}

#[test]
fn no_phase_of_a_trainer_counts_as_the_owner() {
    everywhere(&GpuAnswer { sample_period_ms: Some(1000), ..GpuAnswer::rtx_3080() }, |agent| {
        let undisturbed = |agent: &mut TestAgent, seconds| {
            agent.stays(true, seconds);
            assert_eq!(agent.others_mib(), 0);
        };
        // The driver lists the process before the agent knows its ID.
        let job = agent.reserve(4000);
        agent.gpu.processes.push(trainer(TRAINER, 600, 0));
        undisturbed(agent, 1);
        job.set_pid(TRAINER);
        // Its context is larger than estimated.
        agent.gpu.processes[0] = trainer(TRAINER, 4400, 60);
        undisturbed(agent, 5);
        let _second = agent.train(TRAINER + 1, 2000);
        agent.gpu.processes[1].utilization = 40;
        undisturbed(agent, 5);
        // After its end it stays listed for a while, and its memory stays even longer.
        drop(job);
        agent.stays(true, 2);
        assert_eq!(agent.others_mib(), 4400);
        agent.gpu.processes.remove(0);
        agent.gpu.used = 4400 * MIB;
        undisturbed(agent, 2);
        agent.gpu.used = 0;
        undisturbed(agent, 10);
    });
}

#[test]
fn a_trainer_that_outgrows_its_reservation_stays_the_trainer() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let _job = agent.train(TRAINER, 4000);
        agent.stays(true, 2);
        agent.gpu.processes[0] = trainer(TRAINER, 4600, 100);
        agent.stays(true, 5);
    });
}

#[test]
fn unexplained_memory_that_is_gone_leaves_the_baseline() {
    everywhere(&GpuAnswer { used: 1000 * MIB, ..GpuAnswer::rtx_3080() }, |agent| {
        agent.gpu.used = 0;
        agent.stays(true, 35);
        agent.gpu.used = 1400 * MIB;
        agent.becomes(false, 2);
    });
}

#[test]
fn what_the_check_of_the_gpu_leaves_behind_is_not_the_owner() {
    let checked = GpuAnswer { used: 700 * MIB, utilization: 100, ..GpuAnswer::rtx_3080() };
    everywhere(&checked, |agent| {
        agent.stays(true, 1);
        agent.gpu.used = 0;
        agent.gpu.utilization = 0;
        agent.stays(true, 5);
    });
}

#[test]
fn without_a_list_memory_beyond_the_reservation_is_the_owners() {
    let hidden = GpuAnswer { processes_error: 4, used: 300 * MIB, ..GpuAnswer::rtx_3080() };
    everywhere(&hidden, |agent| {
        let _job = agent.train(TRAINER, 3000);
        agent.stays(true, 5);
        assert_eq!(agent.others_mib(), 300);
        agent.gpu.processes.push(process(OWNER, 2000, 0));
        agent.becomes(false, 1);
    });
}

#[test]
fn memory_that_shows_once_is_not_the_owners() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        agent.gpu.used = 3000 * MIB;
        assert!(agent.poll());
        agent.gpu.used = 0;
        agent.stays(true, 1);
    });
}

#[test]
fn load_counts_only_outside_of_idle_power_states() {
    let idle = GpuAnswer { performance_state: Some(8), utilization: 36, ..GpuAnswer::rtx_3080() };
    everywhere(&idle, |agent| {
        agent.stays(true, 10);
        agent.gpu.performance_state = Some(0);
        agent.becomes(false, 4);
    });
}

#[test]
fn a_quiet_desktop_that_starts_after_the_agent_lends_its_gpu() {
    everywhere(&GpuAnswer::quiet_desktop(), |agent| {
        agent.becomes(false, 3);
        let why = agent.offer.availability.reason(0).unwrap();
        assert!(why.ends_with("available in 30 s if it stays idle"), "{why}");
        agent.stays(false, 29);
        agent.becomes(true, 2);
        let _job = agent.train(TRAINER, 3000);
        agent.stays(true, 5);
        assert_eq!(agent.others_mib(), 600);
        // Its share of time need not fall with the higher clock.
        agent.gpu.performance_state = Some(2);
        agent.stays(true, 5);
        agent.gpu.processes[0].utilization = 45;
        agent.gpu.graphics[0].utilization = 55;
        agent.becomes(false, 4);
    });
}

#[test]
fn a_graphics_process_with_load_or_growing_memory_stays_out_of_the_baseline() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        agent.gpu.graphics.push(process(OWNER, 600, 0));
        agent.becomes(false, 1);
        agent.stays(false, 20);
        agent.gpu.graphics[0].used = Some(900 * MIB);
        agent.stays(false, 20);
        agent.gpu.graphics[0].utilization = 60;
        agent.stays(false, 15);
        assert!(matches!(agent.activity(), OwnerActivity::Programs { .. }));
    });
}

#[test]
fn an_idle_notebook_stays_the_owner_where_the_driver_lists_it() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        agent.gpu.processes.push(process(OWNER, 800, 0));
        agent.becomes(false, 1);
        let is_lent = (0..80).any(|_| agent.poll());
        assert_eq!(is_lent, agent.gpu.container == Some(Driver::Open));
        assert_eq!(agent.others_mib(), 800);
    });
}

/// Reservation that leaves 484 MiB, less than the trigger.
const FULL_MIB: u64 = 9500;

#[test]
fn a_job_that_fills_the_gpu_leaves_for_an_owner_who_gets_only_the_rest() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let job = agent.train(TRAINER, FULL_MIB);
        assert!(agent.poll());
        agent.gpu.graphics.push(process(OWNER, 6000, 0));
        agent.becomes(false, 1);
        assert_eq!(agent.others_mib(), 484);
        drop(job);
        agent.gpu.processes.clear();
        agent.stays(false, 6);
        assert_eq!(agent.others_mib(), 6000);
    });
}

#[test]
fn a_program_that_dies_between_two_polls_gets_time_for_a_second_try() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        for (mib, processes_error) in [(FULL_MIB, 0), (5000, 0), (FULL_MIB, 4)] {
            agent.gpu.processes_error = processes_error;
            let job = agent.train(TRAINER, mib);
            assert!(agent.poll() && agent.after(Duration::from_secs(30)));
            assert_eq!(agent.watcher.pause(), GLANCE_INTERVAL);
            assert!(!agent.watcher.is_due(agent.now_ms + 50), "nothing has changed");
            agent.gpu.processes.push(process(OWNER, 107, 0));
            assert!(!agent.after(GLANCE_INTERVAL));
            agent.gpu.processes.pop();
            // The job's checkpoint takes nothing from the idle time.
            assert!(!agent.after(Duration::from_secs(20)));
            agent.leaves_for_the_idle_time(job);
        }
    });
}

#[test]
fn a_game_that_dies_beside_a_job_gets_time_for_a_second_try() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let job = agent.train(TRAINER, 7000);
        agent.stays(true, 2);
        agent.gpu.graphics.push(process(OWNER, 700, 0));
        agent.becomes(false, 1);
        agent.gpu.graphics.clear();
        agent.leaves_for_the_idle_time(job);
    });
}

#[test]
fn a_program_that_stays_below_the_trigger_stops_only_one_job() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let job = agent.train(TRAINER, 8000);
        agent.stays(true, 2);
        agent.gpu.processes.push(process(OWNER, 250, 0));
        agent.becomes(false, 1);
        agent.leaves_for_the_idle_time(job);
        let _next = agent.train(TRAINER + 1, FULL_MIB - 250);
        agent.stays(true, 5);
    });
}

#[test]
fn a_raised_trigger_allows_small_programs_while_they_can_reach_it() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        for (triggers, mib, is_lent) in [
            ("programs:2GiB", 5000, true),
            ("programs:2GiB", 8500, false),
            ("load", FULL_MIB, true),
        ] {
            let container = agent.gpu.container;
            *agent = TestAgent::new(GpuAnswer { container, ..GpuAnswer::rtx_3080() });
            let policy =
                OwnerPolicy { triggers: triggers.parse().unwrap(), ..OwnerPolicy::default() };
            agent.watcher.monitor = AvailabilityPolicy::new(policy);
            let _job = agent.train(TRAINER, mib);
            agent.stays(true, 2);
            agent.gpu.processes.push(process(OWNER, 400, 0));
            agent.stays(is_lent, 2);
        }
    });
}

#[test]
fn neither_a_quiet_desktop_nor_a_slow_trainer_crowds_a_full_gpu() {
    let desktop = GpuAnswer { graphics: vec![process(OWNER, 300, 0)], ..GpuAnswer::rtx_3080() };
    everywhere(&desktop, |agent| {
        for processes_error in [0, 4] {
            let container = agent.gpu.container;
            *agent = TestAgent::new(GpuAnswer { container, processes_error, ..desktop.clone() });
            let _first = agent.train(TRAINER, 5000);
            agent.stays(true, 2);
            let _second = agent.train(TRAINER + 1, 4200);
            for (trainer_mib, desktop_mib) in [(220, 300), (4100, 300), (4100, 380), (4100, 460)] {
                agent.gpu.processes[1].used = Some(trainer_mib * MIB);
                agent.gpu.graphics[0].used = Some(desktop_mib * MIB);
                assert!(agent.poll() && agent.after(Duration::from_secs(40)), "{:?}", agent.offer);
            }
        }
    });
}

#[test]
fn a_trainer_that_leaves_the_list_before_its_job_ends_is_not_the_owner() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let job = agent.train(TRAINER, 4000);
        assert!(agent.poll() && agent.after(Duration::from_secs(40)));
        agent.gpu.processes.clear();
        agent.gpu.used = 4000 * MIB;
        agent.stays(true, 2);
        drop(job);
        agent.gpu.used = 0;
        agent.stays(true, 2);
    });
}

#[test]
fn a_desktop_may_drift_until_no_context_fits() {
    let desktop = GpuAnswer { graphics: vec![process(OWNER, 300, 0)], ..GpuAnswer::rtx_3080() };
    everywhere(&desktop, |agent| {
        let _job = agent.train(TRAINER, FULL_MIB - 300);
        for mib in [300, 380, 460, 540, 620] {
            agent.gpu.graphics[0].used = Some(mib * MIB);
            assert!(agent.poll() && agent.after(Duration::from_secs(40)), "at {mib} MiB");
        }
        agent.gpu.graphics[0].used = Some(700 * MIB);
        assert!(!agent.poll(), "84 MiB are left");
    });
}

#[test]
fn an_older_program_that_quickly_takes_most_of_the_rest_is_the_owner() {
    let notebook = GpuAnswer { processes: vec![process(OWNER, 300, 0)], ..GpuAnswer::rtx_3080() };
    everywhere(&notebook, |agent| {
        let _job = agent.train(TRAINER, FULL_MIB - 300);
        agent.stays(true, 2);
        agent.gpu.processes[0].used = Some(620 * MIB);
        assert!(!agent.poll());
    });
}

/// Reservation that leaves 1,024 MiB, as jobs do if they can.
const USUAL_MIB: u64 = 8960;

#[test]
fn a_desktop_program_stops_a_job_only_if_it_fills_the_gpu() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        let container = agent.gpu.container;
        for computes in [false, true] {
            for (job_mib, mib, fits) in [
                (USUAL_MIB, 50, true),
                (USUAL_MIB, 130, true),
                (USUAL_MIB, 390, true),
                (FULL_MIB, 130, true),
                (FULL_MIB, 300, false),
            ] {
                *agent = TestAgent::new(GpuAnswer { container, ..GpuAnswer::rtx_3080() });
                let job = agent.train(TRAINER, job_mib);
                agent.stays(true, 2);
                agent.gpu.graphics.push(process(OWNER, mib, 0));
                agent.gpu.processes.extend(computes.then(|| process(OWNER, 0, 0)));
                // A hidden program of this size may be a notebook.
                let is_lent = fits && (container != Some(Driver::Open) || mib < 100);
                assert_eq!(agent.poll(), is_lent, "{mib} MiB beside {job_mib}");
                agent.after(Duration::from_secs(10));
                agent.gpu.graphics.clear();
                agent.gpu.processes.truncate(1);
                agent.stays(is_lent, 1);
                if !is_lent {
                    agent.leaves_for_the_idle_time(job);
                }
            }
        }
    });
}

#[test]
fn small_programs_that_together_fill_the_gpu_are_the_owner() {
    in_child_process(&[], || {
        let mut agent = TestAgent::new(GpuAnswer::rtx_3080());
        let _job = agent.train(TRAINER, USUAL_MIB);
        agent.stays(true, 2);
        for (pid, mib, is_lent) in
            [(OWNER, 130, true), (OWNER + 1, 150, true), (OWNER + 2, 390, false)]
        {
            agent.gpu.graphics.push(process(pid, mib, 0));
            assert_eq!(agent.after(Duration::from_secs(5)), is_lent, "{mib} MiB");
        }
    });
}

#[test]
fn a_notebook_that_keeps_its_context_gets_the_gpu_however_much_is_free() {
    everywhere(&GpuAnswer::rtx_3080(), |agent| {
        for mib in [3000, USUAL_MIB] {
            let container = agent.gpu.container;
            *agent = TestAgent::new(GpuAnswer { container, ..GpuAnswer::rtx_3080() });
            let job = agent.train(TRAINER, mib);
            agent.stays(true, 2);
            agent.gpu.processes.push(process(OWNER, 107, 0));
            assert!(!agent.poll());
            agent.leaves_for_the_idle_time(job);
        }
    });
}

#[test]
fn a_listed_program_is_noticed_while_another_job_starts_or_ends() {
    in_child_process(&[], || {
        for ends in [false, true] {
            let mut agent = TestAgent::new(GpuAnswer::rtx_3080());
            let _first = agent.train(TRAINER, 4000);
            let second = agent.train(TRAINER + 1, 4000);
            agent.gpu.processes[1].used = Some(220 * MIB);
            agent.stays(true, 2);
            if ends {
                drop(second);
            }
            agent.gpu.processes.push(process(OWNER, 107, 0));
            assert_eq!(agent.watcher.pause(), GLANCE_INTERVAL);
            assert!(!agent.after(GLANCE_INTERVAL));
        }
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_job_leaves_for_the_idle_time_if_its_machine_lacks_memory() {
    in_child_process(&[], || {
        let mut agent = TestAgent::new(GpuAnswer::rtx_3080());
        // No machine has that much memory.
        let job = agent.watcher.reservations.add(None);
        job.set_host_floor(ByteSize(u64::MAX));
        agent.watcher.declared_host_memory = Some(ByteSize(u64::MAX));
        agent.stays(true, 2);
        agent.watcher.declared_host_memory = None;
        assert!(!agent.poll() && agent.offer.availability.evicts_jobs());
        let reason = agent.offer.availability.reason(0).unwrap();
        assert_eq!(reason, "its owner uses it: programs that need the host memory of jobs");
        agent.leaves_for_the_idle_time(job);

        let job = agent.watcher.reservations.add(None);
        job.set_host_floor(ByteSize(u64::MAX));
        let policy = OwnerPolicy { triggers: ActivityTriggers::OFF, ..OwnerPolicy::default() };
        agent.watcher.monitor = AvailabilityPolicy::new(policy);
        agent.stays(true, 2);
    });
}
