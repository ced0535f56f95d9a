//! Stop strings in a text that arrives in parts.

use std::sync::Arc;

/// Finds the stop string that ends first, and of two that end together the longer one. The result
/// does not depend on how the text is divided.
#[derive(Debug)]
pub struct StopMatcher {
    stops: Arc<[String]>,
    /// End of the text that may be the start of a stop string.
    held: String,
}

impl StopMatcher {
    /// Creates a matcher at the start of a text. Empty stop strings never match.
    #[must_use]
    pub fn new(stops: Arc<[String]>) -> Self {
        Self { stops, held: String::new() }
    }

    /// Adds a part. Returns the text that is now known to come before any stop string, and the stop
    /// string if one follows it. The rest of the part is then dropped.
    pub fn push(&mut self, part: &str) -> (String, Option<&str>) {
        for letter in part.chars() {
            self.held.push(letter);
            let found = self.stops.iter().filter(|it| !it.is_empty() && self.held.ends_with(*it));
            if let Some(stop) = found.max_by_key(|stop| stop.len()) {
                self.held.truncate(self.held.len() - stop.len());
                return (std::mem::take(&mut self.held), Some(stop));
            }
        }
        let may_grow = |at: &usize| self.stops.iter().any(|it| it.starts_with(&self.held[*at..]));
        let start = self.held.char_indices().map(|(at, _)| at).find(may_grow);
        (self.held.drain(..start.unwrap_or(self.held.len())).collect(), None)
    }

    /// Returns the text that was held back, after the last part.
    pub fn finish(&mut self) -> String {
        std::mem::take(&mut self.held)
    }
}

/// Step of a parser that passes text on up to the first stop string.
#[derive(Debug, Default)]
pub(super) struct Stops {
    matcher: Option<StopMatcher>,
    keeps: bool,
    pub(super) found: Option<Stop>,
}

#[derive(Debug)]
pub(super) struct Stop {
    pub(super) string: String,
    /// End of the text that was not passed on.
    pub(super) dropped: String,
}

impl Stops {
    pub(super) fn new(stops: Arc<[String]>, keeps: bool) -> Self {
        Self { matcher: (!stops.is_empty()).then(|| StopMatcher::new(stops)), keeps, found: None }
    }

    pub(super) fn push(&mut self, part: String, is_last: bool) -> String {
        let Some(matcher) = &mut self.matcher else { return part };
        if self.found.is_some() {
            return String::new();
        }
        let mut all = format!("{}{part}", matcher.held);
        match matcher.push(&part) {
            (text, Some(stop)) => {
                let dropped = all.split_off(text.len() + if self.keeps { stop.len() } else { 0 });
                self.found = Some(Stop { string: stop.to_owned(), dropped });
                all
            }
            (text, None) if is_last => text + &matcher.finish(),
            (text, None) => text,
        }
    }
}
