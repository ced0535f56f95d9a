//! The free space below which a disk counts as filling, for coordinators and `doctor`.

use fleetune_shared::ByteSize;

/// Part of a disk below which its free space gets a warning.
pub const WARNING_PERCENT: u64 = 10;
/// Free space that is enough on a disk of any size.
pub const WARNING_BYTES_MAX: ByteSize = ByteSize(500 << 30);

/// Rule for the warning about a filling disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskWarning {
    /// Below [`WARNING_PERCENT`] of the disk, and below [`WARNING_BYTES_MAX`].
    BySize,
    /// Below this free space; never for 0.
    Below(ByteSize),
}

impl DiskWarning {
    /// Returns the free space below which a disk of this size gets the warning.
    #[must_use]
    pub fn bytes_free_min(self, bytes_total: u64) -> u64 {
        match self {
            Self::BySize => (bytes_total / 100 * WARNING_PERCENT).min(WARNING_BYTES_MAX.0),
            Self::Below(bytes) => bytes.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_must_be_free_except_on_a_very_large_disk() {
        assert_eq!(DiskWarning::BySize.bytes_free_min(200 << 30), 20 << 30);
        assert_eq!(DiskWarning::BySize.bytes_free_min(100 << 40), 500 << 30);
        assert_eq!(DiskWarning::Below(ByteSize(7)).bytes_free_min(200 << 30), 7);
    }
}
