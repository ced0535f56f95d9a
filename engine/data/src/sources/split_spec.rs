//! Splits with slices and sums, such as `train[:10%]+test`, as in `arrow_reader.py` of `datasets`.

use std::ops::Range;

/// Most parts of a sum of splits.
pub const PARTS_MAX: usize = 100;

/// A sum of slices of splits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitSpec {
    pub(super) parts: Vec<Part>,
}

/// Unit of a slice's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Rows,
    /// Rounded to the closest row.
    Percent,
    /// Each percent has the same number of rows, and the remainder is dropped.
    EqualPercent,
}

/// A slice of one split. Negative bounds count from its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) split: String,
    from: Option<i64>,
    to: Option<i64>,
    unit: Unit,
}

impl SplitSpec {
    /// Reads a split.
    ///
    /// # Errors
    /// A message with the text and the expected forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parts: Option<Vec<Part>> = text.split('+').map(|it| Part::parse(it.trim())).collect();
        match parts.filter(|parts| parts.len() <= PARTS_MAX) {
            Some(parts) => Ok(Self { parts }),
            None => Err(format!(
                "the split is `{}`, expected a name such as train, a slice such as train[:1000] or \
                 train[10%:20%], or a sum of at most {PARTS_MAX} such as train+test",
                text.escape_debug()
            )),
        }
    }

    /// Returns the number of first rows that decide what it selects, if it is a slice of `train` with a fixed end.
    pub(super) fn training_end(&self) -> Option<u64> {
        let [part] = self.parts.as_slice() else { return None };
        part.fixed_end().filter(|_| part.split == "train")
    }
}

impl Part {
    fn parse(text: &str) -> Option<Self> {
        let (text, rounding) = match text.strip_suffix(')').and_then(|it| it.split_once('(')) {
            Some((text, "closest")) => (text, Some(Unit::Percent)),
            Some((text, "pct1_dropremainder")) => (text, Some(Unit::EqualPercent)),
            Some(_) => return None,
            None => (text, None),
        };
        let (split, (from, to)) = match text.split_once('[') {
            Some((split, rest)) => (split, rest.strip_suffix(']')?.split_once(':')?),
            None => (text, ("", "")),
        };
        let is_percent = from.ends_with('%') || to.ends_with('%');
        let bound = |text: &str| match text.trim() {
            "" => Some(None),
            text => {
                let number: i64 =
                    text.strip_suffix('%').unwrap_or(text).replace('_', "").parse().ok()?;
                (!is_percent || number.unsigned_abs() <= 100).then_some(Some(number))
            }
        };
        let unit = match (is_percent, rounding) {
            (true, rounding) => rounding.unwrap_or(Unit::Percent),
            (false, None) => Unit::Rows,
            (false, Some(_)) => return None,
        };
        let is_name =
            !split.is_empty() && split.chars().all(|c| c.is_alphanumeric() || "_.- ".contains(c));
        is_name.then_some(Self {
            split: split.to_owned(),
            from: bound(from)?,
            to: bound(to)?,
            unit,
        })
    }

    pub(super) fn is_whole(&self) -> bool {
        self.from.is_none() && self.to.is_none()
    }

    /// Returns the row at which the slice ends, if that does not depend on the number of rows.
    pub(super) fn fixed_end(&self) -> Option<u64> {
        let is_fixed = self.unit == Unit::Rows && self.from.is_none_or(|from| from >= 0);
        self.to.filter(|_| is_fixed).and_then(|to| u64::try_from(to).ok())
    }

    /// Returns the slice of a split with this many rows.
    pub(super) fn range(&self, rows: u64) -> Range<u64> {
        let row = |bound: i64| {
            let row = match self.unit {
                Unit::Rows => bound,
                // Python's `round`.
                Unit::Percent => (bound as f64 * rows as f64 / 100.0).round_ties_even() as i64,
                Unit::EqualPercent => bound * (rows / 100) as i64,
            };
            if row < 0 { rows.saturating_sub(row.unsigned_abs()) } else { rows.min(row as u64) }
        };
        self.from.map_or(0, row)..self.to.map_or(rows, row)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn other_forms_are_refused() {
        for text in
            ["", "train[", "train[5]", "train[:101%]", "train+", "train[:5](closest)", "a/b"]
        {
            assert!(SplitSpec::parse(text).unwrap_err().contains("expected a name"), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn two_slices_at_one_bound_share_no_row_and_lose_none(
            bound in "-?([0-9]{1,2}%|[0-9]{1,18})",
            rows in 0..100_000_u64,
        ) {
            let spec = SplitSpec::parse(&format!("a[:{bound}] + a[{bound}:]")).unwrap();
            let [front, back] = [0, 1].map(|i| spec.parts[i].range(rows));
            prop_assert_eq!((front.start, front.end, back.end), (0, back.start, rows));
        }

        #[test]
        fn any_text_gives_a_range_within_the_split_or_an_error(text in r"a[\[\]:%()+_0-9é-]{0,24}") {
            for part in SplitSpec::parse(&text).into_iter().flat_map(|spec| spec.parts) {
                let range = part.range(7);
                prop_assert!(range.start <= 7 && range.end <= 7);
            }
        }
    }
}
