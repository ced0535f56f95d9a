//! The header `Range` (RFC 9110, section 14), with one range of bytes.

use std::ops::Range;

use http_range_header::parse_range_header;

/// Part of a file that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part {
    Whole,
    /// At least one byte, within the file.
    Bytes(Range<u64>),
    /// The range contains no byte of the file.
    Unsatisfiable,
}

impl Part {
    /// Returns the part of a file of `size` bytes. A server may ignore the header, and does so for
    /// a malformed one, another unit, and several ranges.
    pub(super) fn of(header: &str, size: u64) -> Self {
        let Some(ranges) = parse_range_header(header).ok().filter(|it| it.len() == 1) else {
            return Self::Whole;
        };
        match ranges.validate(size).as_deref() {
            Ok([range]) => Self::Bytes(*range.start()..range.end() + 1),
            _ => Self::Unsatisfiable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_the_standard() {
        for (header, part) in [
            ("bytes=4-", Part::Bytes(4..10)),
            ("bytes=4-4", Part::Bytes(4..5)),
            ("bytes=0-99999999999999999999999", Part::Bytes(0..10)),
            ("bytes=-3", Part::Bytes(7..10)),
            ("bytes=-30", Part::Bytes(0..10)),
            ("bytes=10-", Part::Unsatisfiable),
            ("bytes=-0", Part::Unsatisfiable),
            ("bytes=5-4", Part::Whole),
            ("bytes=0-1,4-5", Part::Whole),
            ("lines=1-", Part::Whole),
        ] {
            assert_eq!(Part::of(header, 10), part, "{header}");
        }
        assert_eq!(Part::of("bytes=5000000000-", 1 << 33), Part::Bytes(5_000_000_000..1 << 33));
    }

    #[test]
    fn no_header_gives_bytes_outside_of_the_file() {
        let pieces = ["", "-", ",", " ", "+", "0", "1", "9", "18446744073709551615", "é"];
        for number in 0..10_000_usize {
            let piece = |place: usize| pieces[number / place % pieces.len()];
            let header = format!("bytes={}", [1, 10, 100, 1000].map(piece).concat());
            for size in [0, 1, 10, u64::MAX] {
                if let Part::Bytes(range) = Part::of(&header, size) {
                    assert!(range.start < range.end && range.end <= size, "{header} of {size}");
                }
            }
        }
    }
}
