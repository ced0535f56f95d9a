//! The score of many rows from their counts, for the whole file and for resampling.

use std::collections::BTreeMap;

use serde::Serialize;

use super::counts::{Counts, CountsError, ScoreCounts};
use super::label_sets::{self, LabelSets};
use super::{bleu, chrf};
use crate::labels::{self, Class, TextId};

/// Stands for a row's F1 of 1. Sums of integers do not depend on the order of rows.
const F1_UNIT: f64 = (1u64 << 31) as f64;

/// Counts of one scorer's rows, as numbered columns, so that a sum needs no look-up of labels.
/// For a paired test, push the rows of both models into one table.
///
/// ```
/// use fleetune_analysis::scores::{CountTable, RowScore};
///
/// let mut table = CountTable::default();
/// let right = table.push(&RowScore::of_labels(&["a"], &["a"]).counts.unwrap()).unwrap();
/// let wrong = table.push(&RowScore::of_labels(&["b"], &["a"]).counts.unwrap()).unwrap();
/// assert_eq!(table.totals([right, wrong]).value(), Some(0.5));
/// assert_eq!(table.totals([right]).value(), Some(1.0));
/// ```
#[derive(Clone, Debug, Default)]
pub struct CountTable {
    layout: Option<Layout>,
    /// Number of each label, in the order of first appearance.
    labels: BTreeMap<String, usize>,
    /// Column and count of what is not 0, row after row.
    cells: Vec<(u32, u32)>,
    /// Where each row ends in `cells`.
    ends: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    Bleu {
        columns: usize,
    },
    Chrf {
        columns: usize,
    },
    /// The row's F1, then for each label whether it is right, extra and missed.
    Labels,
    /// The columns of [`Self::Labels`] for one label in each row, scored by macro F1.
    Classes {
        count: usize,
    },
}

impl CountTable {
    /// Adds a row and returns its index, which counts from 0.
    ///
    /// # Errors
    /// [`CountsError::Mixed`], and the table stays as it was.
    pub fn push(&mut self, counts: &ScoreCounts) -> Result<usize, CountsError> {
        let layout = match &counts.0 {
            Counts::Bleu(counts) => Layout::Bleu { columns: counts.len() },
            Counts::Chrf(counts) => Layout::Chrf { columns: counts.len() },
            Counts::Labels(_) => Layout::Labels,
        };
        if *self.layout.get_or_insert(layout) != layout {
            return Err(CountsError::Mixed);
        }
        match &counts.0 {
            Counts::Bleu(counts) => self.push_numbers(counts),
            Counts::Chrf(counts) => self.push_numbers(counts),
            Counts::Labels(sets) => self.push_labels(sets),
        }
        self.ends.push(self.cells.len());
        Ok(self.ends.len() - 1)
    }

    /// Returns the sum of the rows with these indices, which may repeat.
    ///
    /// # Panics
    /// If the table has no such row.
    pub fn totals(&self, rows: impl IntoIterator<Item = usize>) -> Totals<'_> {
        let mut totals = Totals { table: self, rows: 0, sums: vec![0; self.columns()] };
        rows.into_iter().for_each(|row| totals.add(row));
        totals
    }

    /// Returns the table of a classifier's rows, each with its label, its answer and its verdict.
    pub(crate) fn of_classes(rows: &[(TextId, TextId, bool)]) -> Self {
        let mut columns = BTreeMap::new();
        for (expected, ..) in rows {
            let next = 1 + 3 * columns.len() as u32;
            columns.entry(expected).or_insert(next);
        }
        let layout = Some(Layout::Classes { count: columns.len() });
        let mut table = Self { layout, ..Self::default() };
        for (expected, answer, is_right) in rows {
            table.cells.push((columns[expected] + if *is_right { 0 } else { 2 }, 1));
            if !is_right && answer != expected {
                table.cells.extend(columns.get(answer).map(|first| (first + 1, 1)));
            }
            table.ends.push(table.cells.len());
        }
        table
    }

    /// Adds rows of another table, which may number its labels differently.
    pub(crate) fn copy_rows(
        &mut self,
        other: &Self,
        rows: impl Iterator<Item = usize>,
    ) -> Result<(), CountsError> {
        if self.layout.is_some() && self.layout != other.layout {
            return Err(CountsError::Mixed);
        }
        self.layout = other.layout;
        let mut columns = Vec::from_iter(0..other.columns() as u32);
        for (label, theirs) in &other.labels {
            let own = self.number_of(label);
            (1..=3).for_each(|offset| columns[offset + 3 * theirs] = (offset + 3 * own) as u32);
        }
        for row in rows {
            let cells = other.row(row).iter();
            self.cells.extend(cells.map(|&(column, count)| (columns[column as usize], count)));
            self.ends.push(self.cells.len());
        }
        Ok(())
    }

    /// Returns the score of rows whose columns have these sums.
    pub(crate) fn value_of(&self, sums: Vec<u64>) -> Option<f64> {
        Totals { table: self, rows: 1, sums }.value()
    }

    pub(crate) fn rows(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn columns(&self) -> usize {
        match self.layout {
            Some(Layout::Bleu { columns } | Layout::Chrf { columns }) => columns,
            Some(Layout::Classes { count }) => 1 + 3 * count,
            Some(Layout::Labels) | None => 1 + 3 * self.labels.len(),
        }
    }

    pub(crate) fn cells(&self) -> usize {
        self.cells.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        let labels = self.labels.keys().map(|label| 32 + label.len());
        8 * (self.cells.len() + self.ends.len()) + labels.sum::<usize>()
    }

    fn number_of(&mut self, label: &str) -> usize {
        let next = self.labels.len();
        *self.labels.entry(label.into()).or_insert(next)
    }

    fn push_numbers(&mut self, counts: &[u64]) {
        let cells = (0..).zip(counts.iter().map(|count| *count as u32));
        self.cells.extend(cells.filter(|(_, count)| *count > 0));
    }

    fn push_labels(&mut self, sets: &LabelSets) {
        self.cells.push((0, (sets.f1() * F1_UNIT).round() as u32));
        for (offset, set) in (1..).zip([&sets.right, &sets.extra, &sets.missed]) {
            for label in set {
                let number = self.number_of(label);
                self.cells.push(((offset + 3 * number) as u32, 1));
            }
        }
    }

    pub(crate) fn row(&self, row: usize) -> &[(u32, u32)] {
        &self.cells[row.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[row]]
    }
}

/// Sum of some rows of a [`CountTable`]. Adding and subtracting are exact and allocate nothing.
#[derive(Clone, Debug)]
pub struct Totals<'a> {
    table: &'a CountTable,
    rows: usize,
    sums: Vec<u64>,
}

/// Averages of F1 over sets of labels, as scikit-learn's `f1_score` with `zero_division=1`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct LabelAverages {
    /// F1 of all labels' summed counts. A label that no row expects is a false positive.
    pub micro_f1: f64,
    /// Unweighted mean over the labels that some row expects; without any, `micro_f1`.
    pub macro_f1: f64,
    /// Mean of the rows' F1.
    pub samples_f1: f64,
}

impl Totals<'_> {
    /// Adds the table's row with this index.
    pub fn add(&mut self, row: usize) {
        self.rows += 1;
        for &(column, count) in self.table.row(row) {
            self.sums[column as usize] += u64::from(count);
        }
    }

    /// Returns corpus BLEU, corpus chrF, or the micro F1 of labels; `None` without rows.
    pub fn value(&self) -> Option<f64> {
        if self.rows == 0 {
            return None;
        }
        Some(match self.table.layout? {
            Layout::Bleu { .. } => bleu::corpus_score(&self.sums),
            Layout::Chrf { .. } => chrf::score(&self.sums),
            Layout::Labels => self.averages().micro_f1,
            Layout::Classes { .. } => self.averages().macro_f1,
        })
    }

    /// Returns `None` without rows of labels.
    pub fn label_averages(&self) -> Option<LabelAverages> {
        (self.rows > 0 && self.table.layout == Some(Layout::Labels)).then(|| self.averages())
    }

    fn averages(&self) -> LabelAverages {
        let labels = || self.by_label().iter();
        let right = labels().map(|[right, ..]| right).sum();
        let wrong = labels().map(|[_, extra, missed]| extra + missed).sum();
        let micro_f1 = label_sets::f1(right, wrong);
        let expected = || labels().filter(|[right, _, missed]| right + missed > 0);
        let f1 = expected().map(|[right, extra, missed]| label_sets::f1(*right, extra + missed));
        let macro_f1 = match expected().count() {
            0 => micro_f1,
            count => f1.sum::<f64>() / count as f64,
        };
        let samples_f1 = self.sums[0] as f64 / F1_UNIT / self.rows as f64;
        LabelAverages { micro_f1, macro_f1, samples_f1 }
    }

    /// Returns each label that these rows expect or answer, lowest F1 first, as scikit-learn's
    /// `precision_recall_fscore_support` with `zero_division=0`.
    pub fn classes(&self) -> Vec<Class> {
        let mut classes = Vec::new();
        for (label, number) in &self.table.labels {
            let [right, extra, missed] = self.by_label()[*number].map(|count| count as usize);
            if right + extra + missed > 0 {
                let counts = labels::Counts { support: right + missed, right, mistaken: extra };
                classes.push(counts.class(label));
            }
        }
        classes.sort_by(|a, b| a.f1.total_cmp(&b.f1));
        classes
    }

    fn by_label(&self) -> &[[u64; 3]] {
        self.sums[1..].as_chunks().0
    }
}
