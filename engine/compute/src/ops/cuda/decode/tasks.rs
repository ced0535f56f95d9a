//! The division of paged attention among thread blocks, as `kernels/paged.cu` reads it.
//!
//! A sequence's share depends on that sequence alone, so its sums have one order in every batch.

use fleetune_basics::KV_BLOCK_TOKENS;

use super::super::require;
use crate::Result;
use crate::ops::{PagedShape, PagedSpan};

/// Most queries of a task.
const QUERIES: usize = 8;
/// Threads of a block, and keys that it scores at a time.
pub(super) const KEYS: usize = 128;
/// The keys of a decoding row are divided into parts of at least this length, so that a few long
/// sequences occupy the GPU (Flash-Decoding).
const PART_KEYS_MIN: usize = 256;
/// Most parts of a row. The partial results of 64 rows with 4,096 elements thus take 16 MiB.
const PARTS_MAX: usize = 16;
/// The part of a task that has all keys of its queries.
const WHOLE: u32 = u32::MAX;

/// The tables of the kernels for one pass and window.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tasks {
    /// `Task` of the kernels.
    pub(super) tasks: Vec<[u32; 8]>,
    /// `Divided` of the kernels.
    pub(super) divided: Vec<[u32; 3]>,
    /// The lists of blocks of all sequences.
    pub(super) blocks: Vec<u32>,
    /// The position of each row's token in the cache, counted over all blocks.
    pub(super) slots: Vec<u32>,
    /// Number of partial results.
    pub(super) parts: usize,
    /// Most queries of a task.
    pub(super) queries: usize,
    /// Keys that are read, counted once for each sequence.
    pub(super) keys: usize,
}

impl Tasks {
    /// Plans attention of `rows` rows over a cache of `capacity` blocks.
    ///
    /// # Errors
    /// If the spans do not cover the rows in order, or lack a block that is read.
    pub(super) fn plan(shape: &PagedShape<'_>, rows: usize, capacity: usize) -> Result<Self> {
        let mut plan = Self::default();
        for span in shape.spans.iter().filter(|span| !span.rows.is_empty()) {
            let next = plan.slots.len();
            require(span.rows.start == next && span.rows.end <= rows, || {
                format!("a span of the rows {:?}, expected within {next}..{rows}", span.rows)
            })?;
            plan.add(span, shape, capacity)?;
        }
        let covered = plan.slots.len();
        require(covered == rows, || format!("spans of {covered} rows for {rows}"))?;
        Ok(plan)
    }

    fn add(&mut self, span: &PagedSpan<'_>, shape: &PagedShape<'_>, capacity: usize) -> Result<()> {
        let first_key =
            |at: usize| shape.window.map_or(0, |window| (at + 1).saturating_sub(window));
        let (first, end) = (first_key(span.position), span.position + span.rows.len());
        let used = first / KV_BLOCK_TOKENS..end.div_ceil(KV_BLOCK_TOKENS);
        let exist = |blocks: &[u32]| blocks.iter().all(|block| (*block as usize) < capacity);
        require(span.blocks.get(used.clone()).is_some_and(exist), || {
            format!("the positions {first}..{end} are not in a cache of {capacity} blocks")
        })?;
        let sequence = [span.rows.start, span.position, self.blocks.len()].map(|it| it as u32);
        self.blocks.extend(&span.blocks[..used.end]);
        self.slots.extend((span.position..end).map(|position| span.slot(position) as u32));
        self.keys += end - first;

        // A chunk of a prompt has enough queries to occupy the GPU.
        let most_parts = if span.rows.len() == 1 { PARTS_MAX } else { 1 };
        let length = (end - first).div_ceil(most_parts).max(PART_KEYS_MIN).next_multiple_of(KEYS);
        let parts = (end - first).div_ceil(length);
        let group = shape.heads / shape.kv_heads;
        let all = span.rows.len() * group;
        // Later queries have more keys, so they start first.
        for query in (0..all).step_by(QUERIES).rev() {
            let queries = QUERIES.min(all - query);
            self.queries = self.queries.max(queries);
            let [top, bottom] = [query, query + queries - 1].map(|it| span.position + it / group);
            for (part, from) in (first_key(top)..=bottom).step_by(length).enumerate() {
                let part = if parts == 1 { WHOLE } else { (self.parts + part) as u32 };
                let to = (from + length).min(bottom + 1);
                let [row, position, blocks] = sequence;
                let [query, queries, from, to] = [query, queries, from, to].map(|it| it as u32);
                self.tasks.push([row, position, blocks, query, queries, from, to, part]);
            }
        }
        if parts > 1 {
            self.divided.push([span.rows.start, self.parts, parts].map(|it| it as u32));
            self.parts += parts;
        }
        Ok(())
    }
}
