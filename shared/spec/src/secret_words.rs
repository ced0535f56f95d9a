//! The parts of a reward's URL or command that its server or program may repeat in what it says.
//! Errors and logs reach other users, so they lose those parts.

use std::cmp::Reverse;

use http::Uri;
use percent_encoding::percent_decode_str;

use crate::secret::Secret;

/// Shorter texts are no secrets, and occur everywhere.
const BYTES_MIN: usize = 4;
/// Shortest part of a path, or argument, that can be a key.
const KEY_BYTES_MIN: usize = 8;
/// Parts of the names of options that take a secret.
const SECRET_OPTIONS: [&str; 5] = ["auth", "key", "pass", "secret", "token"];

/// Texts to hide, the longest first.
#[derive(Clone, Debug, Default)]
pub struct SecretWords(Secret<Vec<String>>);

impl SecretWords {
    /// Takes the user, the password, the long parts of the path, and the values of the query.
    #[must_use]
    pub fn of_url(url: &Uri) -> Self {
        Self::of(parts_of(url))
    }

    /// Takes the secret parts of URLs, the values of options such as `--api-key`, and long arguments
    /// with a digit. Other words and the names of files stay, since errors are useless without them.
    #[must_use]
    pub fn of_command(words: &[String], is_path: impl Fn(&str) -> bool) -> Self {
        let mut secrets = Vec::new();
        for (before, word) in words.iter().zip(words.iter().skip(1)) {
            let joined = word.split_once('=').filter(|(name, _)| !name.contains(['/', ' ']));
            let (option, value) = joined.unwrap_or((before, word));
            let is_option = joined.is_some() || option.starts_with('-');
            let is_named =
                is_option && SECRET_OPTIONS.iter().any(|it| option.to_lowercase().contains(it));
            let is_key =
                value.len() >= KEY_BYTES_MIN && value.contains(|c: char| c.is_ascii_digit());
            let is_file = value.contains(".py:") || is_path(value);
            match value.parse::<Uri>() {
                Ok(url) if url.scheme().is_some() => secrets.extend(parts_of(&url)),
                _ if is_named || (is_key && !is_file) => secrets.push(value.to_owned()),
                _ => {}
            }
        }
        Self::of(secrets)
    }

    fn of(mut words: Vec<String>) -> Self {
        words.retain(|word| word.len() >= BYTES_MIN);
        words.sort_by_key(|word| Reverse(word.len()));
        Self(words.into())
    }

    /// Returns a text with `…` for each of the words.
    #[must_use]
    pub fn hide(&self, text: &str) -> String {
        self.0.expose().iter().fold(text.to_owned(), |text, secret| text.replace(secret, "…"))
    }
}

/// Returns each secret part as it is written, and percent-decoded as a server reads it.
fn parts_of(url: &Uri) -> Vec<String> {
    let user = url.authority().and_then(|authority| authority.as_str().rsplit_once('@'));
    let user = user.into_iter().flat_map(|(user, _)| user.split(':'));
    let path = url.path().split('/').filter(|part| part.len() >= KEY_BYTES_MIN);
    let query = url.query().into_iter().flat_map(|query| query.split('&'));
    let query = query.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
    let forms =
        |part: &str| [part.to_owned(), percent_decode_str(part).decode_utf8_lossy().into_owned()];
    user.chain(path).chain(query).flat_map(forms).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_as_written_and_decoded() {
        let url: Uri = "http://ann%40lab:s3cr%2Fet@judge/?key=a%2Bb%3D".parse().unwrap();
        let hidden = SecretWords::of_url(&url).hide("no ann@lab:s3cr/et, s3cr%2Fet or a+b=");
        assert_eq!(hidden, "no …:…, … or …");
    }

    #[test]
    fn a_repeated_command_loses_its_keys_and_keeps_its_words() {
        let command = "python3 judge.py:grade_v2 strict --steps 1000 --api-key sesame --Token=abcd \
            sk-1a2b3c4d http://me:hush@judge/v1/T0ZEBRA7?key=open";
        let words = Vec::from_iter(command.split(' ').map(str::to_owned));
        assert_eq!(
            SecretWords::of_command(&words, |_| false).hide(command),
            "python3 judge.py:grade_v2 strict --steps 1000 --api-key … --Token=… … \
             http://me:…@judge/v1/…?key=…"
        );
    }
}
