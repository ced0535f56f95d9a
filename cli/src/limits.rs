//! Limits of the commands themselves. The manual lists them, and cannot import the commands.

use std::time::Duration;

/// Maximum number of parts in a dotted key.
pub(crate) const KEY_PARTS_MAX: usize = 8;
/// Maximum number of examples before a question of an evaluation.
pub(crate) const NUM_FEWSHOT_MAX: u16 = 1000;
/// Time for which `fleetune serve` reuses the coordinator's answer to a name. `job:last`, a
/// checkpoint and a sweep's best change.
pub(crate) const ANSWER_LIFE: Duration = Duration::from_secs(2);
/// Jobs of a wait whose long phases are shown at a time.
pub(crate) const PROGRESS_JOBS_MAX: usize = 8;

/// Submissions of the autoscaler in an hour, for each allocation of its maximum.
pub(crate) const AUTOSCALE_SUBMISSIONS_PER_HOUR: u32 = 10;
/// Maximum number of its allocations that have not got work yet. After a failure it is one.
pub(crate) const AUTOSCALE_STARTING_MAX: u32 = 8;
/// Run time after which an allocation is a success if it has got work, and else a failure.
pub(crate) const AUTOSCALE_PROOF_TIME: Duration = Duration::from_secs(600);
/// Pauses after failures in a row. The last one repeats.
pub(crate) const AUTOSCALE_PAUSES: [Duration; 6] = [
    Duration::from_secs(5),
    Duration::from_secs(20),
    Duration::from_secs(120),
    Duration::from_secs(600),
    Duration::from_secs(1800),
    Duration::from_secs(3600),
];
/// Failures in a row after which the autoscaler announces that it is failing.
pub(crate) const AUTOSCALE_FAILING_AFTER: u32 = 3;
/// Time for which submissions exclude the node of a failed allocation. It outlasts the longest pause.
pub(crate) const AUTOSCALE_EXCLUSION_TIME: Duration = Duration::from_secs(3 * 3600);
/// Allocations in a row that may end without work because other agents took it. Further ones fail.
pub(crate) const AUTOSCALE_UNNEEDED_MAX: u32 = 20;
/// Time after which the autoscaler repeats its announcement.
pub(crate) const AUTOSCALE_ANNOUNCE_EVERY: Duration = Duration::from_secs(3600);
/// Time in which a command of Slurm must end.
pub(crate) const AUTOSCALE_COMMAND_TIME: Duration = Duration::from_secs(60);
