//! Storage of tokenizers in Hugging Face's format, for models whose tokenizer comes from a GGUF
//! file.

use std::path::Path;

use serde_json::{Map, Value, json};
use tokenizers::processors::template::TemplateProcessing;

use super::files::{CONFIG, GENERATION, PROMPTING, VOCABULARY, joined_templates};
use super::{Tokenizer, to_error};
use crate::{BasicError, Result};

impl Tokenizer {
    /// Writes `tokenizer.json`, `tokenizer_config.json` (special tokens, chat template) and
    /// `generation_config.json` (tokens that end a generation) to the existing folder `folder`.
    /// [`Self::load`] reads the same tokenizer from them.
    ///
    /// # Errors
    /// [`BasicError::Io`].
    pub fn save(&self, folder: &Path) -> Result<()> {
        let path = folder.join(VOCABULARY);
        let mut inner = tokenizers::Tokenizer::clone(&self.inner);
        if let (None, Some(bos), [_]) = (inner.get_post_processor(), &self.bos, &*self.prefix_ids) {
            // A GGUF file stores BOS as a flag, a `tokenizer.json` as a template.
            let template = TemplateProcessing::builder()
                .try_single(format!("{}:0 $A:0", bos.text))
                .and_then(|template| {
                    template
                        .special_tokens(vec![(bos.text.clone(), bos.id)])
                        .build()
                        .map_err(|e| e.to_string())
                })
                .map_err(|e| to_error(&path, e))?;
            inner.with_post_processor(Some(template));
        }
        let text = inner.to_string(false).map_err(|e| to_error(&path, e))?;
        write(&path, &text)?;

        let mut config = Map::from_iter([
            ("tokenizer_class".to_owned(), "PreTrainedTokenizerFast".into()),
            ("clean_up_tokenization_spaces".to_owned(), false.into()),
        ]);
        for (name, text) in &self.template_names {
            config.insert(name.clone(), text.clone().into());
        }
        if let Some((default, _)) = self.chat_template() {
            let tools = self.tool_template().map(|(source, _)| source);
            config.insert("chat_template".into(), joined_templates(default, tools));
        }
        let saved = self.prompting.to_json();
        if saved != json!({}) {
            write(&folder.join(PROMPTING), &format!("{saved:#}\n"))?;
        }
        write(&folder.join(CONFIG), &format!("{:#}\n", Value::from(config)))?;
        let generation = json!({
            "bos_token_id": self.bos.as_ref().map(|token| token.id),
            "eos_token_id": self.stop_ids,
        });
        write(&folder.join(GENERATION), &format!("{generation:#}\n"))
    }
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).map_err(|e| BasicError::io(path, e))
}
