//! Commands in the comments of a config. They alone name torchtune's recipe and the model on the hub.

/// Iterates over the arguments of each `tune VERB` in a comment.
fn commands<'a>(text: &'a str, verb: &'a str) -> impl Iterator<Item = Vec<&'a str>> {
    text.lines().filter_map(move |line| {
        let words: Vec<&str> = line.trim().strip_prefix('#')?.split_whitespace().collect();
        let at = words.windows(2).position(|pair| pair == ["tune", verb])?;
        Some(words[at + 2..].to_vec())
    })
}

/// Returns the recipe of the last `tune run`. Earlier ones may prepare its inputs.
pub(super) fn recipe(text: &str) -> Option<&str> {
    let before_config = |words: Vec<_>| {
        let at = words.iter().position(|word| *word == "--config")?;
        words[..at].last().copied()
    };
    commands(text, "run").filter_map(before_config).last()
}

/// Returns the model that `tune download` puts into `folder`.
pub(super) fn model_in<'a>(text: &'a str, folder: &str) -> Option<&'a str> {
    commands(text, "download").find_map(|words| {
        let id = *words.first()?;
        let target = match words.windows(2).find(|pair| pair[0] == "--output-dir") {
            Some(pair) => pair[1].trim_end_matches('/').to_owned(),
            None => format!("/tmp/{}", id.split_once('/')?.1),
        };
        (target == folder).then_some(id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_model_of_the_named_folder_is_found() {
        let text = "# tune download lab/small\n#  tune download lab/large --output-dir /m/ --x\n\
                    # tune run first --config a\n# tune run --nproc_per_node 2 second --config b\n\
                    note: tune run third --config c";
        assert_eq!(recipe(text), Some("second"));
        let found = ["/tmp/small", "/m", "/tmp/large"].map(|folder| model_in(text, folder));
        assert_eq!(found, [Some("lab/small"), Some("lab/large"), None]);
    }
}
