//! Receivers of notifications about jobs.

use std::path::PathBuf;
use std::str::FromStr;

use crate::secret::Secret;

/// Receiver of notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotifyTarget {
    /// URL that gets a POST request with JSON, such as an incoming webhook of Slack, Mattermost or
    /// Discord.
    Webhook(Secret<String>),
    /// URL of a topic of an ntfy server, which gets a POST request with plain text.
    Ntfy(Secret<String>),
    /// Absolute path of a program that gets JSON on stdin.
    Program(PathBuf),
}

/// Receiver that a recipe can name. It has no variant for a program, which only the admin who
/// starts the coordinator can choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotifyUrl {
    /// See [`NotifyTarget::Webhook`].
    Webhook(Secret<String>),
    /// See [`NotifyTarget::Ntfy`].
    Ntfy(Secret<String>),
}

impl NotifyUrl {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text.parse().ok()? {
            NotifyTarget::Webhook(url) => Some(Self::Webhook(url)),
            NotifyTarget::Ntfy(url) => Some(Self::Ntfy(url)),
            NotifyTarget::Program(_) => None,
        }
    }
}

impl From<NotifyUrl> for NotifyTarget {
    fn from(url: NotifyUrl) -> Self {
        match url {
            NotifyUrl::Webhook(url) => Self::Webhook(url),
            NotifyUrl::Ntfy(url) => Self::Ntfy(url),
        }
    }
}

/// Error of a text that is no [`NotifyTarget`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}`, expected a webhook (https://…), an ntfy topic (ntfy:https://…) or a program (/…)")]
pub struct NotifyTargetError(String);

impl FromStr for NotifyTarget {
    type Err = NotifyTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_url = |url: &str| {
            let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
            host.is_some_and(|host| !host.is_empty() && !host.starts_with('/'))
                && !url.contains(|letter: char| letter.is_whitespace() || letter.is_control())
        };
        match text.strip_prefix("ntfy:") {
            Some(url) if is_url(url) => Ok(Self::Ntfy(url.into())),
            None if text.starts_with("https://ntfy.sh/") && is_url(text) => {
                Ok(Self::Ntfy(text.into()))
            }
            None if is_url(text) => Ok(Self::Webhook(text.into())),
            None if text.starts_with('/') => Ok(Self::Program(text.into())),
            _ => Err(NotifyTargetError(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_every_kind() {
        let read = |text: &str| text.parse::<NotifyTarget>().ok();
        let topic = "https://ntfy.sh/lab";
        assert_eq!(read(topic), Some(NotifyTarget::Ntfy(topic.into())));
        assert_eq!(
            read("ntfy:http://10.0.0.1/x"),
            Some(NotifyTarget::Ntfy("http://10.0.0.1/x".into()))
        );
        let hook = "https://hooks.slack.com/services/1";
        assert_eq!(read(hook), Some(NotifyTarget::Webhook(hook.into())));
        assert_eq!(read("/usr/bin/wall"), Some(NotifyTarget::Program("/usr/bin/wall".into())));
        for text in ["", "ntfy.sh/lab", "https://", "https:///x", "file:///x", "http://a b"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
