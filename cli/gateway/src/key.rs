//! API key, which only the script of a gateway gets.

/// Random secret of one gateway. Comparisons of BLAKE3 hashes take constant time.
pub(crate) struct Key([u8; 32]);

impl Key {
    pub(crate) fn random() -> Self {
        Self(rand::random())
    }

    /// Returns the key with the prefix that the SDK requires.
    pub(crate) fn text(&self) -> String {
        format!("tml-{}", blake3::Hash::from_bytes(self.0))
    }

    pub(crate) fn matches(&self, header: &[u8]) -> bool {
        blake3::hash(header) == blake3::hash(self.text().as_bytes())
    }

    /// Returns a signature for a URL that is fetched without the key.
    pub(crate) fn sign(&self, text: &str) -> blake3::Hash {
        blake3::keyed_hash(&self.0, text.as_bytes())
    }
}
