//! Order of the program's releases.

/// Returns the numbers of a version such as `0.7.0` or `1.0.0+lab`. Text without them gives `None`, which
/// is before every release.
#[must_use]
pub fn release_of(version: &str) -> Option<[u32; 3]> {
    let mut parts = version.split(['.', '-', '+']).map(|part| part.parse().ok());
    Some([parts.next()??, parts.next()??, parts.next()??])
}
