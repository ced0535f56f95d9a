//! The groups of a layer as tables on the GPU, which tell each thread block its rows.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::Result;
use crate::gpu::{Arg, Gpu};
use crate::ops::experts::active;
use crate::tensor::GpuTensor;

/// Most rows of the result in a thread block, as in `kernels/experts.cuh`.
pub(super) const HEIGHT: usize = 64;
/// Words of the structure `Group` of that file.
const WORDS: usize = 3;

/// Tables of `Group`.
#[derive(Debug)]
pub(super) struct Groups {
    source: Vec<Range<usize>>,
    /// One entry for each expert that has rows, `[entries, 3]`.
    pub(super) whole: GpuTensor,
    /// The same rows in entries of at most [`HEIGHT`].
    pub(super) tiles: GpuTensor,
    /// Rows that have an expert.
    pub(super) rows: usize,
}

impl Groups {
    fn upload(gpu: &Arc<Gpu>, groups: &[Range<usize>]) -> Result<Self> {
        Arg::size(active(groups).last().map_or(0, |(_, rows)| rows.end))?;
        let entry =
            |expert: usize, start: usize, rows: usize| [expert, start, rows].map(|n| n as u32);
        let mut entries: Vec<_> =
            active(groups).map(|(e, rows)| entry(e, rows.start, rows.len())).collect();
        let experts = entries.len();
        for (expert, rows) in active(groups) {
            let starts = rows.clone().step_by(HEIGHT);
            entries.extend(starts.map(|start| entry(expert, start, HEIGHT.min(rows.end - start))));
        }
        let all = GpuTensor::upload(gpu, entries.as_flattened(), (entries.len(), WORDS))?;
        Ok(Self {
            source: groups.to_vec(),
            whole: all.narrow(0, 0, experts)?,
            tiles: all.narrow(0, experts, entries.len() - experts)?,
            rows: groups.iter().map(Range::len).sum(),
        })
    }
}

/// The tables of the last operation; all products of a layer have the same.
#[derive(Debug, Default)]
pub(in crate::ops::cuda) struct LastGroups(Mutex<Option<Arc<Groups>>>);

impl LastGroups {
    /// Returns the tables of `groups`, which are uploaded unless they are the last ones.
    pub(super) fn get(&self, gpu: &Arc<Gpu>, groups: &[Range<usize>]) -> Result<Arc<Groups>> {
        let mut last = self.0.lock();
        let same = last.take().filter(|last| last.source == groups);
        let tables = same.map_or_else(|| Groups::upload(gpu, groups).map(Arc::new), Ok)?;
        Ok(last.insert(tables).clone())
    }
}
