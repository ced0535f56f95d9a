//! Names of the hub's repositories as users write them: `ORG/NAME[/FILE][@REVISION]`.

use std::fmt;

use crate::hub_id::model_with_owner;

/// Maximum length of `ORG` and of `NAME`.
pub const PART_CHARS_MAX: usize = 96;

/// Kind of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Models and adapters.
    Model,
    /// Data sets.
    DataSet,
}

impl Kind {
    /// Returns the word in routes and in the cache.
    #[must_use]
    pub fn plural(self) -> &'static str {
        match self {
            Self::Model => "models",
            Self::DataSet => "datasets",
        }
    }

    /// Returns the word in messages.
    #[must_use]
    pub fn noun(self) -> &'static str {
        match self {
            Self::Model => "model",
            Self::DataSet => "data set",
        }
    }
}

/// A repository. Both parts are safe in a path and in an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepoId {
    kind: Kind,
    owner: String,
    name: String,
}

impl RepoId {
    /// Reads `ORG/NAME`; `None` for any other text.
    #[must_use]
    pub fn parse(kind: Kind, text: &str) -> Option<Self> {
        let is_valid = |part: &str| {
            (1..=PART_CHARS_MAX).contains(&part.len())
                && !part.starts_with('.')
                && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        let (owner, name) = text.split_once('/')?;
        (is_valid(owner) && is_valid(name)).then(|| Self {
            kind,
            owner: owner.to_owned(),
            name: name.to_owned(),
        })
    }

    /// Returns what it holds.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns `ORG`.
    #[must_use]
    pub fn owner(&self) -> &str {
        &self.owner
    }

    /// Returns `NAME`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for RepoId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.name)
    }
}

/// A repository at a revision, or one GGUF file in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The repository.
    pub repo: RepoId,
    /// Branch, tag, commit or `refs/pr/N`.
    pub revision: String,
    /// Path of the GGUF file in the repository.
    pub gguf: Option<String>,
}

impl Name {
    /// Reads a name; `None` if the text can only be a path.
    #[must_use]
    pub fn parse(kind: Kind, text: &str) -> Option<Self> {
        let (path, revision) = text.split_once('@').unwrap_or((text, "main"));
        let (repo, gguf) = match path.match_indices('/').nth(1) {
            Some((at, _)) => (&path[..at], Some(&path[at + 1..])),
            None => (path, None),
        };
        let is_file = |file: &str| kind == Kind::Model && is_gguf(file) && is_plain(file);
        if is_gguf(repo) || !gguf.is_none_or(is_file) || !is_plain(revision) {
            return None;
        }
        let (revision, gguf) = (revision.to_owned(), gguf.map(str::to_owned));
        let repo = if kind == Kind::Model { model_with_owner(repo) } else { repo };
        Some(Self { repo: RepoId::parse(kind, repo)?, revision, gguf })
    }

    /// Reads `hf://datasets/ORG/NAME[@REVISION][/PATH]`. Returns the name and the path, which can
    /// be empty or a pattern.
    #[must_use]
    pub fn parse_url(text: &str) -> Option<(Self, &str)> {
        let rest = text.strip_prefix("hf://datasets/")?;
        let at = rest.match_indices('/').nth(1).map_or(rest.len(), |(at, _)| at);
        let name = Self::parse(Kind::DataSet, &rest[..at].replace("%2F", "/"))?;
        Some((name, rest[at..].trim_matches('/')))
    }
}

/// Returns whether a name is that of a GGUF file.
#[must_use]
pub fn is_gguf(file: &str) -> bool {
    file.to_ascii_lowercase().ends_with(".gguf")
}

/// Returns whether a relative path stays within its folder.
#[must_use]
pub fn is_plain(path: &str) -> bool {
    path.len() <= 1024
        && !path.chars().any(|c| c.is_control() || c == '\\')
        && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// Returns whether a text is `digits` hexadecimal digits in lower case.
#[must_use]
pub fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns whether a revision is a whole commit.
#[must_use]
pub fn is_commit(revision: &str) -> bool {
    is_hex(revision, 40)
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_name_has_a_repository_and_may_have_a_file_and_a_revision() {
        let parts = |text| {
            let Name { repo, revision, gguf } = Name::parse(Kind::Model, text)?;
            Some(format!("{repo} {revision} {}", gguf.unwrap_or_default()))
        };
        assert_eq!(parts("a/b.c").unwrap(), "a/b.c main ");
        assert_eq!(parts("a/b@refs/pr/1").unwrap(), "a/b refs/pr/1 ");
        assert_eq!(parts("a/b/q4/m.gguf@v2").unwrap(), "a/b v2 q4/m.gguf");
        assert_eq!(parts("gpt2@v1").unwrap(), "openai-community/gpt2 v1 ");
        assert_eq!((parts("./gpt2"), Name::parse(Kind::DataSet, "gpt2")), (None, None));
        for path in ["a", "a/b/c", "../b", "./b", "a/", "a b/c", "a/m.gguf", "a/b@../x", "/a/b"] {
            assert_eq!(parts(path), None, "{path}");
        }
        assert_eq!(Name::parse(Kind::DataSet, "a/b/m.gguf"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn no_name_leads_out_of_the_cache(text in r"a/b(/|@|\.\.|\.|x|m\.gguf|\\){0,6}") {
            if let Some(Name { repo, revision, gguf }) = Name::parse(Kind::Model, &text) {
                for part in [repo.to_string(), revision, gguf.unwrap_or_default()] {
                    let is_normal = |it| matches!(it, Component::Normal(_));
                    prop_assert!(Path::new(&part).components().all(is_normal), "{part}");
                }
            }
        }
    }
}
