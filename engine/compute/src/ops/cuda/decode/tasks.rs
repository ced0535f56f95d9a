//! The division of paged attention among thread blocks, as `kernels/paged.cuh` reads it.
//!
//! A sequence's share depends on that sequence alone, so its sums have one order in every batch.

use std::ops::Range;

use fleetune_basics::KV_BLOCK_TOKENS;

use super::super::require;
use super::super::sight::Sight;
use crate::Result;
use crate::ops::PagedSpan;
use crate::ops::last_keys::LastKeys;

/// Most queries of a task in f32.
const QUERIES: usize = 8;
/// Fewest rows of a sequence that tensor cores attend for.
const TILED_ROWS_MIN: usize = 16;
/// Threads of a block, and keys that it scores at a time.
pub(super) const KEYS: usize = 128;
/// The keys of a decoding row are divided into parts of at least this length, so that a few long
/// sequences occupy the GPU (Flash-Decoding).
const PART_KEYS_MIN: usize = 256;
/// Most parts of a row. The partial results of 64 rows with 4,096 elements thus take 16 MiB.
const PARTS_MAX: usize = 16;
/// The part of a task that has all keys of its queries.
const WHOLE: u32 = u32::MAX;

/// All that a plan depends on besides the sequences and their last keys. Layers of one kind have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) rows: usize,
    /// Blocks of the cache.
    pub(super) capacity: usize,
    /// Query heads of a key head.
    pub(super) group: usize,
    pub(super) window: Option<usize>,
    /// Most queries of a task on tensor cores, if they can be used.
    pub(super) tile: Option<usize>,
}

/// The tasks of one kernel.
#[derive(Debug, Default)]
pub(super) struct Share {
    /// `Task` of the kernels.
    pub(super) tasks: Vec<[u32; 8]>,
    /// Most queries of a task.
    pub(super) queries: usize,
    /// Keys that are read, counted once for each sequence.
    pub(super) keys: usize,
    /// Scores that are computed for a key head.
    pub(super) scores: u64,
}

/// The tables of the kernels for one pass and [`Kind`].
#[derive(Debug, Default)]
pub(super) struct Tasks {
    pub(super) in_f32: Share,
    /// Chunks of prompts, on tensor cores.
    pub(super) tiled: Share,
    /// `Divided` of the kernels.
    pub(super) divided: Vec<[u32; 3]>,
    /// The lists of blocks of all sequences.
    pub(super) blocks: Vec<u32>,
    /// The position of each row's token in the cache, counted over all blocks.
    pub(super) slots: Vec<u32>,
    /// Number of partial results.
    pub(super) parts: usize,
    /// Rows, position and part of `blocks` of each sequence.
    sequences: Vec<(Range<usize>, usize, Range<usize>)>,
    /// The last key of each row, unless attention is causal.
    last_keys: Option<Vec<u32>>,
}

impl Tasks {
    /// Plans attention for `spans`, up to the `last` keys or else causal.
    ///
    /// # Errors
    /// If the spans do not cover the rows in order, or lack a block that is read.
    pub(super) fn plan(
        spans: &[PagedSpan<'_>],
        kind: Kind,
        last: Option<&LastKeys>,
    ) -> Result<Self> {
        let last_keys = last.map(|last| last.keys().to_vec());
        let mut plan = Self { last_keys, ..Self::default() };
        let rows = kind.rows;
        for span in spans.iter().filter(|span| !span.rows.is_empty()) {
            let next = plan.slots.len();
            require(span.rows.start == next && span.rows.end <= rows, || {
                format!("a span of the rows {:?}, expected within {next}..{rows}", span.rows)
            })?;
            plan.add(span, kind, last)?;
        }
        let covered = plan.slots.len();
        require(covered == rows, || format!("spans of {covered} rows for {rows}"))?;
        Ok(plan)
    }

    /// Returns whether it was planned for such spans.
    pub(super) fn has(&self, spans: &[PagedSpan<'_>]) -> bool {
        let mut spans = spans.iter().filter(|span| !span.rows.is_empty());
        let all = self.sequences.iter().all(|(rows, position, blocks)| {
            spans.next().is_some_and(|span| {
                (&span.rows, span.position) == (rows, *position)
                    && span.blocks.starts_with(&self.blocks[blocks.clone()])
            })
        });
        all && spans.next().is_none()
    }

    /// Returns whether it was planned for these last keys.
    pub(super) fn ends_at(&self, last: Option<&LastKeys>) -> bool {
        self.last_keys.as_deref() == last.map(LastKeys::keys)
    }

    fn add(&mut self, span: &PagedSpan<'_>, kind: Kind, last: Option<&LastKeys>) -> Result<()> {
        let Kind { capacity, group, window, tile, .. } = kind;
        let sight = Sight { window, last };
        let keys_of = |row: usize| sight.keys(span.rows.start + row, span.position + row);
        let (first, end) = (keys_of(0).start, span.position + span.rows.len());
        let used = first / KV_BLOCK_TOKENS..end.div_ceil(KV_BLOCK_TOKENS);
        let exist = |blocks: &[u32]| blocks.iter().all(|block| (*block as usize) < capacity);
        require(span.blocks.get(used.clone()).is_some_and(exist), || {
            format!("the positions {first}..{end} are not in a cache of {capacity} blocks")
        })?;
        let sequence = [span.rows.start, span.position, self.blocks.len()].map(|it| it as u32);
        let blocks = self.blocks.len()..self.blocks.len() + used.end;
        self.sequences.push((span.rows.clone(), span.position, blocks));
        self.blocks.extend(&span.blocks[..used.end]);
        self.slots.extend((span.position..end).map(|position| span.slot(position) as u32));
        let (share, most) = match tile.filter(|_| span.rows.len() >= TILED_ROWS_MIN) {
            Some(tile) => (&mut self.tiled, tile),
            None => (&mut self.in_f32, QUERIES),
        };
        share.keys += end - first;

        // A chunk of a prompt has enough queries to occupy the GPU.
        let most_parts = if span.rows.len() == 1 { PARTS_MAX } else { 1 };
        let length = (end - first).div_ceil(most_parts).max(PART_KEYS_MIN).next_multiple_of(KEYS);
        let parts = (end - first).div_ceil(length);
        let all = span.rows.len() * group;
        // Later queries have more keys, so they start first.
        for query in (0..all).step_by(most).rev() {
            let queries = most.min(all - query);
            share.queries = share.queries.max(queries);
            let [top, bottom] = [query, query + queries - 1].map(|it| keys_of(it / group));
            for (part, from) in (top.start..bottom.end).step_by(length).enumerate() {
                let part = if parts == 1 { WHOLE } else { (self.parts + part) as u32 };
                let to = (from + length).min(bottom.end);
                share.scores += (queries * (to - from)) as u64;
                let [row, position, blocks] = sequence;
                let [query, queries, from, to] = [query, queries, from, to].map(|it| it as u32);
                share.tasks.push([row, position, blocks, query, queries, from, to, part]);
            }
        }
        if parts > 1 {
            self.divided.push([span.rows.start, self.parts, parts].map(|it| it as u32));
            self.parts += parts;
        }
        Ok(())
    }
}
