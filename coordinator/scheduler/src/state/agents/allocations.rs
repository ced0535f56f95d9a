//! Reservations on one agent's GPU, kept with the agent to avoid a scan of all jobs. They are
//! derived from the jobs, never stored and never hashed.

use fleetune_shared::JobId;

use crate::state::{Job, Lease};

/// Reservations on a GPU.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Allocations {
    /// Total reserved memory in bytes.
    pub vram_bytes: u64,
    /// Earliest expected end of a job.
    pub first_end_ms: Option<u64>,
    /// One reservation for each job, oldest job first.
    pub reservations: Vec<Reservation>,
}

/// Reservation with the data that placement needs.
#[derive(Clone, Debug, PartialEq)]
pub struct Reservation {
    /// ID of the job.
    pub job: JobId,
    /// Reserved memory in bytes.
    pub vram_bytes: u64,
    /// Priority of the job.
    pub priority: i32,
    /// Submission time of the job.
    pub submitted_ms: u64,
    /// Start of the reservation.
    pub since_ms: u64,
    /// Expected end of the job, if known.
    pub ends_ms: Option<u64>,
    /// Whether the trainer is running.
    pub running: bool,
    /// Job for which this one was preempted: itself if it moves to a faster GPU.
    pub preempted_by: Option<JobId>,
    /// Anti-affinity label of the job.
    pub anti_affinity: Option<String>,
}

impl Allocations {
    pub(in crate::state) fn add(&mut self, job: &Job, lease: &Lease) {
        self.reserve(Reservation::of(job, lease));
    }

    pub(in crate::state) fn remove(&mut self, job: &Job) {
        self.free(|reservation| reservation.job == job.id);
    }

    /// Adds a reservation.
    pub(crate) fn reserve(&mut self, reservation: Reservation) {
        self.vram_bytes += reservation.vram_bytes;
        let at = self.reservations.partition_point(|other| other.job < reservation.job);
        self.reservations.insert(at, reservation);
        self.first_end_ms = self.find_first_end();
    }

    /// Removes the reservations for which `are_over` returns `true`, and returns them.
    pub(crate) fn free(&mut self, are_over: impl Fn(&Reservation) -> bool) -> Vec<Reservation> {
        let freed: Vec<_> =
            self.reservations.extract_if(.., |reservation| are_over(reservation)).collect();
        self.vram_bytes -= freed.iter().map(|reservation| reservation.vram_bytes).sum::<u64>();
        self.first_end_ms = self.find_first_end();
        freed
    }

    fn find_first_end(&self) -> Option<u64> {
        self.reservations.iter().filter_map(|reservation| reservation.ends_ms).min()
    }

    /// Returns the number of jobs with a reservation.
    #[must_use]
    pub fn jobs(&self) -> u32 {
        self.reservations.len() as u32
    }

    /// Returns whether a job with this anti-affinity label has a reservation.
    #[must_use]
    pub fn has_label(&self, label: &str) -> bool {
        self.reservations
            .iter()
            .any(|reservation| reservation.anti_affinity.as_deref() == Some(label))
    }
}

impl Reservation {
    fn of(job: &Job, lease: &Lease) -> Self {
        Self {
            job: job.id,
            vram_bytes: lease.vram_bytes.0,
            priority: job.priority(),
            submitted_ms: job.submitted_ms,
            since_ms: lease.since_ms,
            ends_ms: job.leaves_ms(),
            running: job.is_running(),
            preempted_by: lease.preempted_by,
            anti_affinity: job.spec.anti_affinity().map(str::to_owned),
        }
    }
}
