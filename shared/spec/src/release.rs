//! Order of the program's releases.

/// Returns the major and minor number of a version such as `0.7.0`. Text without them gives `None`,
/// which is before every release.
#[must_use]
pub fn release_of(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    numbers.next().flatten().zip(numbers.next().flatten())
}
