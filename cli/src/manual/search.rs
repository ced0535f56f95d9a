//! Search in the sections of the manual, ranked by BM25 (Robertson and Zaragoza, 2009).

use super::{Page, Program, Section};

/// Most sections that a search returns.
const MATCHES_MAX: usize = 10;
/// A word of a heading counts as often as this many in the text.
const HEADING_WEIGHT: usize = 8;
/// The same for a word of a page's title, in that page's first section.
const TITLE_WEIGHT: usize = 24;
/// Factor of the score of a guide, which so precedes a similar match in the reference.
const GUIDE_WEIGHT: f32 = 1.25;
/// BM25's `k1` and `b`.
const SATURATION: f32 = 1.2;
const LENGTH_WEIGHT: f32 = 0.5;

/// Section that a search found.
#[derive(Debug)]
pub(crate) struct Match {
    pub(crate) topic: String,
    /// Title of the page and heading of the section.
    pub(crate) title: String,
}

/// Section with the frequency of each word of the query.
struct Candidate {
    found: Match,
    counts: Vec<usize>,
    /// Length in words.
    length: usize,
    is_guide: bool,
}

/// Returns the sections with more than half of the words of `query`, the best first.
///
/// A word also finds longer ones that start with it, in any letter case.
pub(crate) fn search(query: &str, program: &Program) -> Vec<Match> {
    let query = words(query);
    let mut candidates = Vec::new();
    // The index only repeats the titles, and release notes would crowd out the current pages.
    for page in Page::all().skip(1).filter(|page| !page.path.starts_with("releases/")) {
        for (index, section) in Section::all(&page.markdown(program)).iter().enumerate() {
            let mut found = Match { topic: page.topic(), title: page.title().to_owned() };
            if index > 0 {
                found.topic = format!("{}#{}", found.topic, section.anchor);
                found.title = format!("{}: {}", found.title, section.heading);
            }
            let heading = words(&section.heading);
            let weight = if index == 0 { TITLE_WEIGHT } else { HEADING_WEIGHT };
            let text = words(section.own);
            let count = |word: &String| {
                let among = |all: &[String]| all.iter().filter(|it| it.starts_with(word)).count();
                weight * among(&heading) + among(&text)
            };
            let counts = query.iter().map(count).collect();
            candidates.push(Candidate {
                found,
                counts,
                length: text.len(),
                is_guide: page.is_guide(),
            });
        }
    }
    ranked(candidates, query.len())
}

fn words(text: &str) -> Vec<String> {
    let parts = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    parts.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

fn ranked(candidates: Vec<Candidate>, words: usize) -> Vec<Match> {
    let total = candidates.len() as f32;
    let mean_length = candidates.iter().map(|it| it.length).sum::<usize>() as f32 / total;
    let rarity = |word: usize| {
        let having = candidates.iter().filter(|it| it.counts[word] > 0).count() as f32;
        ((total - having + 0.5) / (having + 0.5)).ln_1p()
    };
    let rarities: Vec<f32> = (0..words).map(rarity).collect();
    let score = |candidate: &Candidate| -> f32 {
        let length = 1.0 - LENGTH_WEIGHT + LENGTH_WEIGHT * candidate.length as f32 / mean_length;
        let saturated = |count: f32| count / (count + SATURATION * length);
        let terms = candidate.counts.iter().zip(&rarities);
        let sum: f32 = terms.map(|(&count, rarity)| rarity * saturated(count as f32)).sum();
        if candidate.is_guide { GUIDE_WEIGHT * sum } else { sum }
    };
    let has_most = |it: &Candidate| 2 * it.counts.iter().filter(|&&n| n > 0).count() > words;
    let mut scored: Vec<_> =
        candidates.into_iter().filter(has_most).map(|it| (score(&it), it.found)).collect();
    scored.sort_by(|a, b| b.0.total_cmp(&a.0));
    scored.into_iter().take(MATCHES_MAX).map(|(_, found)| found).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::program;

    #[test]
    #[ignore = "slow"]
    fn a_task_finds_its_guide_first_and_a_key_its_entry() {
        let program = program();
        for (query, topic) in [
            ("sweep", "sweeps"),
            ("cancel job", "jobs#stop-or-cancel-a-job"),
            ("add machine", "set-up#add-a-gpu-machine"),
            ("lora_alpha", "recipe-keys#lora_alpha"),
        ] {
            assert_eq!(search(query, &program)[0].topic, topic, "{query}");
        }
    }
}
