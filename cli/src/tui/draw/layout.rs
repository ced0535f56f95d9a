//! Places of the overview's panels.
//!
//! ```text
//!   narrow        wide
//!   GPUs          GPUs
//!   running       running
//!   queued        queued   │ selection
//!   …             …        │
//!   selection     done     │
//! ```

use ratatui::layout::Rect;

use super::border::Border;

/// Number of tables: GPUs, running and queued jobs, sweeps, pipelines, bookings, failures, results.
pub(super) const TABLES: usize = 8;
/// Number of the first tables, which span a wide screen.
const SPANNING: usize = 2;
/// Width from which the selection stands beside the other tables.
pub(super) const WIDE: u16 = 140;
/// Width and height from which panels are boxes although they are stacked.
const BOXED: (u16, u16) = (80, 46);
/// Height from which the selection always has space for a curve.
const TALL: u16 = 34;
/// Height of that space.
const SELECTION_HEIGHT: u16 = 14;

const ALL: usize = usize::MAX;
/// Rows up to which the tables grow in turns, round by round. Work that has ended comes last.
const ROUNDS: [[usize; TABLES]; 4] = [
    [8, 8, 8, 8, 8, 8, 1, 1],
    [ALL, ALL, ALL, ALL, ALL, ALL, 2, 3],
    [ALL, ALL, ALL, ALL, ALL, ALL, 5, ALL],
    [ALL; TABLES],
];

/// Panels with their borders.
#[derive(Debug)]
pub(super) struct Panels {
    pub(super) border: Border,
    /// Empty for a table without rows or without space.
    pub(super) tables: [Rect; TABLES],
    /// Panel about the selected row.
    pub(super) selection: Rect,
}

impl Panels {
    /// Divides `area` among tables with these numbers of rows. The table `chosen` is the last to
    /// lose its place. A small screen keeps `description_lines` for the selection.
    pub(super) fn new(
        area: Rect,
        rows: [usize; TABLES],
        chosen: Option<usize>,
        description_lines: usize,
    ) -> Self {
        if area.height >= TALL && area.width >= WIDE {
            return Self::side_by_side(area, rows, chosen);
        }
        let is_boxed = area.width >= BOXED.0 && area.height >= BOXED.1;
        let border = if is_boxed { Border::Box } else { Border::Rule };
        let kept = if area.height >= TALL {
            SELECTION_HEIGHT
        } else {
            1 + description_lines.min(usize::from(area.height / 3)).max(1) as u16
        };
        let heights = heights(rows, chosen, border, area.height.saturating_sub(kept));
        Self { border, tables: stacked(area, heights), selection: below(area, total(&heights)) }
    }

    fn side_by_side(area: Rect, rows: [usize; TABLES], chosen: Option<usize>) -> Self {
        let border = Border::Box;
        let share = total(&heights(rows, chosen, border, area.height)[..SPANNING]);
        let mut upper_rows = rows;
        upper_rows[SPANNING..].fill(0);
        let upper = heights(upper_rows, chosen, border, share.min(area.height - SELECTION_HEIGHT));
        let rest = below(area, total(&upper));
        let mut lower_rows = rows;
        lower_rows[..SPANNING].fill(0);
        let mut lower = heights(lower_rows, chosen, border, rest.height);
        let spare = rest.height - total(&lower);
        let mut width = 0;
        if let Some(last) = lower.iter_mut().rev().find(|height| **height > 0) {
            *last += spare;
            width = rest.width / 20 * 11;
        }
        let mut tables = stacked(Rect { width, ..rest }, lower);
        tables[..SPANNING].copy_from_slice(&stacked(area, upper)[..SPANNING]);
        let selection = Rect { x: rest.x + width, width: rest.width - width, ..rest };
        Self { border, tables, selection }
    }
}

fn total(heights: &[u16]) -> u16 {
    heights.iter().sum()
}

/// Returns an area without its first lines.
fn below(area: Rect, lines: u16) -> Rect {
    Rect { y: area.y + lines, height: area.height - lines, ..area }
}

fn stacked(area: Rect, heights: [u16; TABLES]) -> [Rect; TABLES] {
    std::array::from_fn(|at| Rect { height: heights[at], ..below(area, total(&heights[..at])) })
}

/// Shares lines among tables. Each gets its border and one row before any gets a second row.
fn heights(
    rows: [usize; TABLES],
    chosen: Option<usize>,
    border: Border,
    mut left: u16,
) -> [u16; TABLES] {
    let mut shown = [0_u16; TABLES];
    for at in chosen.into_iter().chain(0..TABLES) {
        if shown[at] == 0 && rows[at] > 0 && left > border.height() {
            shown[at] = 1;
            left -= border.height() + 1;
        }
    }
    for limits in ROUNDS {
        while left > 0 {
            let wants =
                |at: &usize| (1..rows[*at].min(limits[*at])).contains(&usize::from(shown[*at]));
            let Some(at) = (0..TABLES).filter(wants).min_by_key(|at| shown[*at]) else { break };
            shown[at] += 1;
            left -= 1;
        }
    }
    shown.map(|count| if count == 0 { 0 } else { count + border.height() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, prop, prop_assert, prop_assert_eq, proptest};
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_large_fleet_starves_no_table_on_a_small_screen() {
        let panels = Panels::new(Rect::new(0, 1, 80, 22), [500, 450, 9, 1, 1, 1, 24, 24], None, 1);
        assert_eq!(panels.tables.map(|it| it.height), [4, 3, 3, 2, 2, 2, 2, 2]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 300,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn panels_cover_the_screen_once_and_show_the_chosen_table(
            width in 40..=250u16,
            height in 8..=68u16,
            rows in prop::array::uniform8(prop::sample::select(vec![0usize, 0, 1, 3, 24, 500])),
            chosen in 0..TABLES,
        ) {
            let area = Rect::new(0, 1, width, height);
            let panels = Panels::new(area, rows, Some(chosen), 3);
            prop_assert_eq!(panels.tables[chosen].is_empty(), rows[chosen] == 0);
            let all = panels.tables.into_iter().chain([panels.selection]);
            let shown: Vec<Rect> = all.filter(|it| !it.is_empty()).collect();
            prop_assert_eq!(shown.iter().map(|it| it.area()).sum::<u32>(), area.area());
            for (at, panel) in shown.iter().enumerate() {
                prop_assert_eq!(area.union(*panel), area);
                prop_assert!(shown[..at].iter().all(|other| !other.intersects(*panel)));
            }
        }
    }
}
