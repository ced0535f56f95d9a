//! Steps of a job that have an evaluation, read without decoding the other steps.

use std::fs::File;
use std::io::{self, BufRead, BufReader};

use fleetune_shared::{JobId, StepMetrics};

use super::{Journal, METRICS};

impl Journal {
    /// Returns the steps with an `eval_*` metric, in the order in which they were written. Skips
    /// lines that cannot be decoded, as [`super::Tail`] does.
    pub(crate) fn evaluated_steps(&self, job: JobId) -> io::Result<Vec<StepMetrics>> {
        let mut reader = match File::open(self.path(job, METRICS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => BufReader::with_capacity(64 << 10, file?),
        };
        let (mut steps, mut line) = (Vec::new(), Vec::new());
        while reader.read_until(b'\n', &mut line)? > 0 {
            if str::from_utf8(&line).is_ok_and(|line| line.contains("\"eval_")) {
                steps.extend(serde_json::from_slice::<StepMetrics>(&line));
            }
            line.clear();
        }
        Ok(steps)
    }
}
