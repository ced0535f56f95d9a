//! Simple scheduler: strictly first in, first out, on the first GPU with enough available memory.

use std::collections::VecDeque;

use super::replay::{Change, DoneMs, Scheduler};
use super::workload::Task;

pub(crate) struct FirstFit<'a> {
    tasks: &'a [Task],
    queue: VecDeque<usize>,
    open: Vec<u64>,
    jobs: Vec<usize>,
    jobs_max: usize,
    place_of: Vec<usize>,
}

impl<'a> FirstFit<'a> {
    pub(crate) fn new(tasks: &'a [Task], usable: Vec<u64>, jobs_max: usize) -> Self {
        let jobs = vec![0; usable.len()];
        let place_of = vec![usize::MAX; tasks.len()];
        Self { tasks, queue: VecDeque::new(), open: usable, jobs, jobs_max, place_of }
    }
}

impl Scheduler for FirstFit<'_> {
    fn submit(&mut self, task: usize, _: u64) {
        self.queue.push_back(task);
    }

    fn end(&mut self, task: usize, _: u64) {
        let gpu = self.place_of[task];
        self.open[gpu] += self.tasks[task].vram_bytes;
        self.jobs[gpu] -= 1;
    }

    fn place(&mut self, _: u64, _: DoneMs<'_>) -> Vec<Change> {
        let mut placed = Vec::new();
        while let Some(task) = self.queue.front().copied() {
            let need = self.tasks[task].vram_bytes;
            let fits = |gpu: &usize| self.open[*gpu] >= need && self.jobs[*gpu] < self.jobs_max;
            let Some(gpu) = (0..self.open.len()).find(fits) else { break };
            self.open[gpu] -= need;
            self.jobs[gpu] += 1;
            self.place_of[task] = gpu;
            self.queue.pop_front();
            placed.push(Change::Starts { task, gpu });
        }
        placed
    }
}
