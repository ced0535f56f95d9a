//! The type of URLs and commands that can contain a password. `recipe::secrets` hides them in the
//! written form of a recipe.

use std::fmt;

/// Value that only its owner and the process that uses it may get. It has neither `Display` nor
/// `Serialize`, and `Debug` hides it, so every use goes through [`Self::expose`].
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Secret<T>(T);

impl<T> Secret<T> {
    /// Returns the value. It must reach no message, log or view.
    pub fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> From<T> for Secret<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl From<&str> for Secret<String> {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

/// Returns a text with only the scheme, host and port of each URL in it.
#[must_use]
pub fn with_bare_urls(text: &str) -> String {
    let (mut bare, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(|c: char| c.is_whitespace() || matches!(c, '`' | '"'));
        let (url, later) = after.split_at(end.unwrap_or(after.len()));
        let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        bare.extend([before, "://", host, if host == url { "" } else { "/…" }]);
        rest = later;
    }
    bare + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_keeps_only_its_host() {
        let text =
            r#"`https://me:pw@a.example:9/T0?key=1` or "http://b?key=2", not http://c at all"#;
        let bare = r#"`https://a.example:9/…` or "http://b/…", not http://c at all"#;
        assert_eq!(with_bare_urls(text), bare);
    }
}
