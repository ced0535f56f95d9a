//! Quoting for unit files and environment files, after systemd.syntax(7) and systemd.exec(5).

use std::path::Path;

use crate::Failure;

/// Quotes a word for `ExecStart`.
pub(super) fn word(text: &str) -> String {
    quoted(&text.replace('$', "$$"))
}

/// Returns the line that sets a variable of a service.
pub(super) fn environment(name: &str, value: &str) -> String {
    format!("Environment={}\n", quoted(&format!("{name}={value}")))
}

/// Returns the line that sets a variable in an `EnvironmentFile`.
pub(super) fn assignment(name: &str, value: &str) -> String {
    let escape = |text: String, special: &char| text.replace(*special, &format!("\\{special}"));
    format!("{name}=\"{}\"\n", ['\\', '"', '$', '`'].iter().fold(value.to_owned(), escape))
}

/// Escapes a path for a setting such as `WorkingDirectory`, which has no quoting.
pub(super) fn path(path: &Path) -> Result<String, Failure> {
    let is_plain = |text: &&str| !text.contains(char::is_control) && !text.ends_with([' ', '\\']);
    let text = path.to_str().filter(is_plain).ok_or_else(|| unusable(path))?;
    Ok(text.replace('%', "%%"))
}

/// Quotes the first word of `ExecStart`, in which systemd allows fewer characters.
pub(super) fn program(path: &Path) -> Result<String, Failure> {
    let is_plain = |text: &&str| !text.contains(|c: char| c.is_control() || "\"'\\$".contains(c));
    path.to_str().filter(is_plain).map(quoted).ok_or_else(|| unusable(path))
}

fn unusable(path: &Path) -> Failure {
    let path = path.to_string_lossy();
    Failure::new("input", format!("a unit file cannot name the path `{}`", path.escape_debug()))
        .hint("use a folder whose name has no quotes, backslashes, $ or control characters")
}

fn quoted(text: &str) -> String {
    let text = text.replace('%', "%%");
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%$,".contains(c);
    if text.chars().all(is_plain) && !text.is_empty() {
        return text;
    }
    let escape = |c: char| match c {
        '\\' | '"' => format!("\\{c}"),
        _ if c.is_ascii_control() => format!("\\x{:02x}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_systemd() {
        assert_eq!(word("--label=night"), "--label=night");
        assert_eq!(word("RTX 3080"), "\"RTX 3080\"");
        assert_eq!(word("50%$"), "50%%$$");
        assert_eq!(word("a\nUser=root"), "\"a\\x0aUser=root\"");
        assert_eq!(environment("A", "$b c%"), "Environment=\"A=$b c%%\"\n");
    }

    #[test]
    fn paths_that_systemd_would_misread_are_refused() {
        assert_eq!(path(Path::new("/a b/5%")).unwrap(), "/a b/5%%");
        assert_eq!(program(Path::new("/a b/5%")).unwrap(), "\"/a b/5%%\"");
        assert!(path(Path::new("/a\nb")).is_err() && path(Path::new("/a\\")).is_err());
        assert!(program(Path::new("/ann's/fleetune")).is_err());
    }
}
