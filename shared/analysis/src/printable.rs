//! The characters that other programs print as they are.

use unicode_general_category::get_general_category;

/// Returns whether Python's `isprintable` and Go's `IsPrint` hold: for a space, and for all but Unicode's
/// separators and its category "Other".
#[must_use]
pub fn is_printable(c: char) -> bool {
    c == ' ' || !get_general_category(c).abbreviation().starts_with(['C', 'Z'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combining_marks_are_printable_and_invisible_characters_are_not() {
        assert!("e\u{301} 猫'\\नमस्ते".chars().all(is_printable));
        assert!(!"\0\n\u{7f}\u{a0}\u{200b}\u{2028}\u{f0000}".chars().any(is_printable));
    }
}
