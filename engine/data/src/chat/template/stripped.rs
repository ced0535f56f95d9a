//! Rendered text without its blocks of reasoning. Templates such as Qwen3.5's begin a block in the prompt, write an
//! empty one into the last turn and none into earlier turns. Their renderings agree only without these blocks.

use super::markup::ReasoningMarks;

#[derive(Debug)]
pub(super) struct Stripped<'a> {
    original: &'a str,
    marks: [&'static str; 2],
    pub(super) text: String,
    /// Offsets in `text` at which a block was removed, each with its length in bytes.
    cuts: Vec<(usize, usize)>,
}

impl<'a> Stripped<'a> {
    /// Removes each block with the white space after it, and an opening mark at the end.
    pub(super) fn of(original: &'a str, marks: ReasoningMarks) -> Self {
        // Harmony has no gap after a message; a space there begins the header of a call.
        let is_gap = |letter: char| marks != ReasoningMarks::Harmony && letter.is_whitespace();
        let marks @ [open, close] = marks.pair();
        let mut stripped = Self { original, marks, text: String::new(), cuts: Vec::new() };
        let mut blocks = original.split(open);
        stripped.text.extend(blocks.next());
        while let Some(block) = blocks.next() {
            let after = match block.split_once(close) {
                Some((_, after)) => after.trim_start_matches(is_gap),
                None if block.trim().is_empty() && blocks.clone().next().is_none() => "",
                None => {
                    stripped.text.extend([open, block]);
                    continue;
                }
            };
            stripped.cuts.push((stripped.text.len(), open.len() + block.len() - after.len()));
            stripped.text.push_str(after);
        }
        stripped
    }

    /// Converts an offset in `text` to one in the original, before a block that stood there.
    pub(super) fn original_offset(&self, offset: usize) -> usize {
        let before = self.cuts.iter().take_while(|(at, _)| *at < offset);
        offset + before.map(|(_, bytes)| bytes).sum::<usize>()
    }

    /// Splits the original at an offset in `text`.
    fn split_at(&self, offset: usize) -> (&'a str, &'a str) {
        self.original.split_at(self.original_offset(offset))
    }

    /// Returns the block that was removed at an offset in `text`, or an empty text.
    pub(super) fn block_at(&self, offset: usize) -> &'a str {
        let cuts = self.cuts.iter().filter(|(at, _)| *at == offset);
        &self.split_at(offset).1[..cuts.map(|(_, bytes)| bytes).sum()]
    }

    /// Returns the offset in the original at which the model goes on after `prompt`, which `text` begins with.
    pub(super) fn end_of(&self, prompt: &Stripped<'_>) -> usize {
        let (_, prefilled) = prompt.split_at(prompt.text.len());
        let (before, turn) = self.split_at(prompt.text.len());
        let shared = prefilled.chars().zip(turn.chars()).take_while(|(a, b)| a == b);
        let shared = shared.map(|(letter, _)| letter.len_utf8()).sum();
        before.len() + if turn.starts_with(self.marks[0]) { shared } else { 0 }
    }

    /// Returns the original with `prompt` in place of its beginning, or `None` if they differ in more than reasoning.
    pub(super) fn after(&self, prompt: &Stripped<'_>) -> Option<String> {
        self.text.starts_with(&prompt.text).then(|| {
            let (before, prefilled) = prompt.split_at(prompt.text.len());
            let (_, turn) = self.split_at(prompt.text.len());
            let is_missing = prefilled.contains(self.marks[1]) && !turn.starts_with(self.marks[0]);
            [before, if is_missing { prefilled } else { "" }, turn].concat()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stripped(text: &str) -> Stripped<'_> {
        Stripped::of(text, ReasoningMarks::Think)
    }

    #[test]
    fn only_whole_blocks_and_a_last_opening_are_removed() {
        assert_eq!(stripped("a<think>b</think>\nc<think>\n").text, "ac");
        assert_eq!(stripped("use <think> tags|<think>b</think>c").text, "use <think> tags|c");
        assert_eq!(stripped("a</think>b<think> <think>c").text, "a</think>b<think> <think>c");
    }

    #[test]
    fn a_turn_begins_after_what_its_prompt_prefills() {
        let prompt = stripped("<think></think>é|<think>\n");
        for (whole, turn) in [
            ("é|<think>\nb</think>c", "b</think>c"),
            ("é|<think></think>c", "</think>c"),
            ("<think>a</think>é|<tool_call>", "<tool_call>"),
        ] {
            assert_eq!(&whole[stripped(whole).end_of(&prompt)..], turn);
        }
    }
}
