//! The `{% generation %}` tag of transformers, which marks the text of the assistant.
//!
//! minijinja has no custom tags. The tag is therefore rewritten before compilation, to a block that
//! prints a mark. The marks are located in the rendered text and removed. The block has the
//! position and the whitespace control of the tag, so trimming does not change.

use super::limits;
use super::tags::{code, name};

/// Context variables that contain the marks.
pub(super) const OPEN: &str = "__generation_open__";
pub(super) const CLOSE: &str = "__generation_close__";

/// Rewrites the tag and adds bounds on values (see [`limits`]). Returns the new source and whether it has the tag.
///
/// # Errors
/// If a tag is too long to parse. The message names the line.
pub(super) fn rewrite(source: &str) -> Result<(String, bool), String> {
    let mut out = String::with_capacity(source.len());
    let mut found = false;
    let mut elifs = 0;
    let mut rest = source;
    while let Some(at) = rest.find('{') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let end = match rest.as_bytes().get(1) {
            Some(b'#') => rest.find("#}").map(|end| end + 2),
            Some(b'{') => end_of_code(rest, "}}"),
            Some(b'%') => end_of_code(rest, "%}"),
            _ => Some(1),
        };
        // The compiler reports an unclosed tag.
        let (tag, after) = rest.split_at(end.unwrap_or(rest.len()));
        limits::check_tag(tag, &mut elifs).map_err(|why| {
            let line = 1 + source[..source.len() - rest.len()].matches('\n').count();
            format!("line {line}: it {why}")
        })?;
        rest = after;
        match name(tag) {
            Some("generation") => out.push_str(&print(tag, OPEN)),
            Some("endgeneration") => out.push_str(&print(tag, CLOSE)),
            Some("raw") => {
                let (raw, after) = rest.split_at(end_of_raw(rest).unwrap_or(rest.len()));
                out.push_str(tag);
                out.push_str(raw);
                rest = after;
                continue;
            }
            _ => {
                out.push_str(&limits::with_bounds(tag));
                continue;
            }
        }
        found = true;
    }
    out.push_str(rest);
    Ok((out, found))
}

/// Returns the end of a tag. Text in quotes is ignored.
fn end_of_code(text: &str, close: &str) -> Option<usize> {
    let mut ends = code(text).skip(2).filter(|(at, _)| text[*at..].starts_with(close));
    ends.next().map(|(at, _)| at + close.len())
}

/// Returns the position of `{% endraw %}`.
fn end_of_raw(text: &str) -> Option<usize> {
    text.match_indices("{%").map(|(at, _)| at).find(|at| name(&text[*at..]) == Some("endraw"))
}

/// Converts `{%- generation -%}` to `{%- if true %}{{ mark }}{% endif -%}`.
fn print(tag: &str, mark: &str) -> String {
    let control = |at: Option<char>| at.filter(|c| matches!(c, '-' | '+')).map(String::from);
    let left = control(tag.chars().nth(2)).unwrap_or_default();
    let right = control(tag.chars().rev().nth(2)).unwrap_or_default();
    format!("{{%{left} if true %}}{{{{ {mark} }}}}{{% endif {right}%}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tag_itself_is_rewritten() {
        for same in [
            "",
            "{",
            "{% if generation %}{{ '{% generation %}' }}{% endif %}",
            "{# {% generation %} #}",
            "{% raw %}{% generation %}{% endraw %}",
            "{{ \"\\\"{% generation %}\" }}",
            "{% unclosed",
        ] {
            assert_eq!(rewrite(same), Ok((same.to_owned(), false)));
        }
        let (text, found) = rewrite("a{%- generation +%}b{% endgeneration %}c").unwrap();
        assert!(found);
        assert_eq!(
            text,
            "a{%- if true %}{{ __generation_open__ }}{% endif +%}b\
             {% if true %}{{ __generation_close__ }}{% endif %}c"
        );
    }
}
