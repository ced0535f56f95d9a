//! Address, token and cache folder, from the variables that `huggingface_hub` reads.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_spec::text::decode_text;

use crate::error::if_present;
use crate::{HubError, HubErrorKind, Result};

const ENDPOINT: &str = "https://huggingface.co";
const SILENCE_SECONDS_DEFAULT: u64 = 20;
const SILENCE_SECONDS_MAX: u64 = 3600;

/// How a hub is reached.
#[derive(Clone, PartialEq, Eq)]
pub struct Access {
    pub endpoint: String,
    /// Sent to the endpoint only, also after a redirect.
    pub token: Option<String>,
    /// Time without an answer or without a byte after which a request is repeated.
    pub silence_max: Duration,
}

impl Access {
    /// Returns the access to `endpoint` without a token.
    #[must_use]
    pub fn anonymous(endpoint: &str) -> Self {
        let silence_max = Duration::from_secs(SILENCE_SECONDS_DEFAULT);
        Self { endpoint: endpoint.trim_end_matches('/').to_owned(), token: None, silence_max }
    }
}

/// Shows neither the token nor the endpoint, which can have a password.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("has_token", &self.token.is_some()).finish_non_exhaustive()
    }
}

/// Settings of a user's [`Hub`](crate::Hub).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub access: Access,
    /// Cache folder in the layout of `huggingface_hub`.
    pub cache: PathBuf,
    /// Whether only cached files are used.
    pub offline: bool,
}

impl Settings {
    /// Reads the `HF_*` variables, and the token that `hf auth login` saved.
    ///
    /// # Errors
    /// If there is neither a home folder nor a variable that names a folder,
    /// or if the token's file exists and cannot be read.
    pub fn from_environment() -> Result<Self> {
        let (mut settings, token_file) =
            Self::of(&|key| std::env::var(key).ok(), std::env::home_dir().as_deref())?;
        if let Some(path) = token_file {
            settings.access.token = token_in(&path)?;
        }
        Ok(settings)
    }

    /// Returns the settings, and the file with the token if no variable has it. `user` is the home
    /// folder. Relative paths count, as they do in Python, which shares the cache.
    fn of(
        variable: &dyn Fn(&str) -> Option<String>,
        user: Option<&Path>,
    ) -> Result<(Self, Option<PathBuf>)> {
        // `fleetune env --hub` aims Python at a fleet, which has no model to start a job from.
        let names_fleet = |key: &str| match key {
            "HF_ENDPOINT" => variable(key) == variable("FLEETUNE_HUB_ENDPOINT"),
            "HF_TOKEN" => variable(key) == variable("FLEETUNE_HUB_TOKEN"),
            _ => false,
        };
        let first = |keys: &[&str]| {
            let values =
                keys.iter().filter(|key| !names_fleet(key)).filter_map(|key| variable(key));
            values.map(|value| value.trim().to_owned()).find(|value| !value.is_empty())
        };
        let is_true = |keys: &[&str]| first(keys).is_some_and(|it| means_true(&it));
        let path = |keys: &[&str]| {
            let path = PathBuf::from(first(keys)?);
            let below_home = ["~", "$HOME"].iter().find_map(|home| path.strip_prefix(home).ok());
            Some(user.zip(below_home).map_or(path.clone(), |(user, rest)| user.join(rest)))
        };
        let caches = || path(&["XDG_CACHE_HOME"]).or_else(|| Some(user?.join(".cache")));
        let home = path(&["HF_HOME"]).or_else(|| Some(caches()?.join("huggingface")));
        let cache = path(&["HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE"]);
        let cache = cache.or_else(|| Some(home.as_ref()?.join("hub"))).ok_or_else(|| {
            HubError::new(HubErrorKind::Io, "neither HF_HOME nor HOME is set").hint("set HF_HOME")
        })?;
        let mut access = Access::anonymous(first(&["HF_ENDPOINT"]).as_deref().unwrap_or(ENDPOINT));
        if let Some(text) = first(&["HF_HUB_DOWNLOAD_TIMEOUT"]) {
            let seconds: u64 = text.parse().map_err(|_| {
                HubError::invalid(format!("HF_HUB_DOWNLOAD_TIMEOUT is `{text}`, expected seconds"))
            })?;
            access.silence_max = Duration::from_secs(seconds.clamp(1, SILENCE_SECONDS_MAX));
        }
        let mut token_file = None;
        if !is_true(&["HF_HUB_DISABLE_IMPLICIT_TOKEN"]) {
            access.token = first(&["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"]);
            token_file = path(&["HF_TOKEN_PATH"]).or_else(|| Some(home?.join("token")));
        }
        let token_file = token_file.filter(|_| access.token.is_none());
        let offline = is_true(&["HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE"]);
        Ok((Self { access, cache, offline }, token_file))
    }
}

fn means_true(value: &str) -> bool {
    ["1", "ON", "YES", "TRUE"].contains(&&*value.trim().to_uppercase())
}

/// Reads `HF_HUB_DISABLE_XET`. Like the proxies, it describes the network and holds for every client.
pub(crate) fn is_xet_disabled() -> bool {
    std::env::var("HF_HUB_DISABLE_XET").is_ok_and(|it| means_true(&it))
}

/// Returns the token in a file, if there is one.
fn token_in(path: &Path) -> Result<Option<String>> {
    let bytes = match if_present(path, std::fs::read(path)) {
        // In an HF_HOME that a lab shares, the token is its owner's.
        Err(error) if error.kind == HubErrorKind::ReadOnly => None,
        bytes => bytes?,
    };
    let text = bytes.map(|bytes| decode_text(&bytes, path.display())).transpose();
    let text = text.map_err(|error| HubError::invalid(error.to_string()))?;
    Ok(text.map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(variables: &[(&str, &str)]) -> (Settings, Option<PathBuf>) {
        let variable =
            |key: &str| variables.iter().find(|it| it.0 == key).map(|it| it.1.to_owned());
        Settings::of(&variable, Some(Path::new("/home/ann"))).unwrap()
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"\xEF\xBB\xBFhf\r\n"[..], b"\xFF\xFEh\0f\0"] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(token_in(file.path()).unwrap().as_deref(), Some("hf"));
        }
    }

    #[test]
    fn the_endpoint_and_token_of_a_fleet_are_not_those_of_the_hub() {
        let fleet = [("FLEETUNE_HUB_ENDPOINT", "https://fleet.test"), ("FLEETUNE_HUB_TOKEN", "f")];
        let access = |endpoint, token| {
            let own = [("HF_ENDPOINT", endpoint), ("HF_TOKEN", token)];
            let access = with(&[fleet, own].concat()).0.access;
            (access.endpoint, access.token)
        };
        assert_eq!(access("https://fleet.test", "f"), (ENDPOINT.into(), None));
        let mirror = "https://mirror.test";
        assert_eq!(access(mirror, "own"), (mirror.into(), Some("own".into())));
    }

    #[test]
    fn folders_are_those_of_python() {
        for (variables, cache) in [
            (&[][..], "/home/ann/.cache/huggingface/hub"),
            (&[("XDG_CACHE_HOME", "/c")], "/c/huggingface/hub"),
            (&[("XDG_CACHE_HOME", "c")], "c/huggingface/hub"),
            (&[("HF_HOME", "~/x")], "/home/ann/x/hub"),
            (&[("HF_HOME", "/h"), ("HUGGINGFACE_HUB_CACHE", "/old")], "/old"),
            (&[("HF_HUB_CACHE", "$HOME/new"), ("HUGGINGFACE_HUB_CACHE", "/old")], "/home/ann/new"),
        ] {
            assert_eq!(with(variables).0.cache, Path::new(cache));
        }
    }

    #[test]
    fn only_true_words_mean_offline() {
        for (value, expected) in [("1", true), ("Yes", true), ("false", false), ("0", false)] {
            assert_eq!(with(&[("HF_HUB_OFFLINE", value)]).0.offline, expected, "{value}");
            assert_eq!(with(&[("TRANSFORMERS_OFFLINE", value)]).0.offline, expected, "{value}");
        }
    }

    #[test]
    fn a_variable_with_a_token_comes_before_the_file() {
        assert_eq!(with(&[("HF_HOME", "/h")]).1.unwrap(), Path::new("/h/token"));
        let (settings, file) = with(&[("HUGGING_FACE_HUB_TOKEN", "hf_secret\n")]);
        assert_eq!((settings.access.token.as_deref(), file), (Some("hf_secret"), None));
        assert!(!format!("{settings:?}").contains("secret"));
        let (settings, file) = with(&[("HF_TOKEN", "x"), ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1")]);
        assert_eq!((settings.access.token, file), (None, None));
    }
}
