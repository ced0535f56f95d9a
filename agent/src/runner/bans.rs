//! The kernels that trainers have found wrong at the sizes of their jobs. Later trainers of the agent start
//! without them, until it is restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fmt, io};

use fleetune_compute::gpu::known_kernels;
use fleetune_compute::gpu::twins::is_fast;
use fleetune_shared::JobId;
use parking_lot::Mutex;
use tracing::warn;

use crate::blocking::blocking;

/// The jobs in which each kernel was wrong, as many as its ban needs.
#[derive(Debug, Default)]
struct Findings(BTreeMap<String, BTreeSet<JobId>>);

/// Returns the number of jobs that must blame a kernel. One without a twin takes work from the GPU, which
/// the odd data or the false report of a single job must not do.
fn jobs_needed(kernel: &str) -> usize {
    if is_fast(kernel) { 1 } else { 2 }
}

impl Findings {
    /// Adds the report of a trainer, a list with commas. Returns the kernels that it bans.
    fn add(&mut self, list: &str, job: JobId) -> Vec<String> {
        let mut banned = Vec::new();
        // An unknown name would make every later trainer fail.
        for kernel in
            known_kernels().into_iter().filter(|it| list.split(',').any(|name| name == it))
        {
            let needed = jobs_needed(&kernel);
            let jobs = self.0.entry(kernel.clone()).or_default();
            if jobs.len() < needed && jobs.insert(job) && jobs.len() == needed {
                banned.push(kernel);
            }
        }
        banned
    }

    /// Returns the banned kernels, with commas.
    fn list(&self) -> String {
        let banned = self.0.iter().filter(|(kernel, jobs)| jobs.len() == jobs_needed(kernel));
        Vec::from_iter(banned.map(|(kernel, _)| kernel.as_str())).join(",")
    }
}

/// Writes new bans where `fleetune doctor` finds them.
type Publisher = dyn Fn(Vec<String>) -> io::Result<()> + Send + Sync;

/// The bans of one agent.
pub(crate) struct Bans {
    findings: Mutex<Findings>,
    publish: Arc<Publisher>,
}

impl fmt::Debug for Bans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.findings.fmt(f)
    }
}

impl Bans {
    pub(crate) fn new(publish: Arc<Publisher>) -> Self {
        Self { findings: Mutex::default(), publish }
    }

    /// Returns the banned kernels, with commas.
    pub(super) fn list(&self) -> String {
        self.findings.lock().list()
    }

    /// Records the report of a trainer, a list with commas.
    pub(super) async fn record(&self, list: &str, job: JobId) {
        let kernels = self.findings.lock().add(list, job);
        if kernels.is_empty() {
            return;
        }
        let names = kernels.join(", ");
        warn!("job {job} got wrong results; banned until this agent restarts: {names}");
        let publish = Arc::clone(&self.publish);
        if let Err(error) = blocking(move || publish(kernels)).await {
            warn!("doctor will not list these bans: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_kernel_is_banned_at_once_and_another_by_a_second_job() {
        let mut findings = Findings::default();
        assert_eq!(findings.add("gemm_nt,rotate,gemm_nt_unknown", JobId(1)), ["gemm_nt"]);
        assert!(findings.add("gemm_nt,rotate", JobId(1)).is_empty());
        assert_eq!(findings.list(), "gemm_nt");
        assert_eq!(findings.add("gemm_nt,rotate", JobId(2)), ["rotate"]);
        assert!(findings.add("rotate", JobId(3)).is_empty());
        assert_eq!(findings.list(), "gemm_nt,rotate");
    }
}
