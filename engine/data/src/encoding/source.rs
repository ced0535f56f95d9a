//! Inputs of a tokenisation.

use std::path::PathBuf;

use fleetune_spec::ModelSpec;
use fleetune_spec::recipe::DataSettings;
use serde_json::Value;

use crate::chat::call_text::CallText;
use crate::chat::tokenizer::Tokenizer;
use crate::reading::Reading;
use crate::rows::options::FileOptions;
use crate::stored::ResultOrder;

/// All that tokenised rows depend on. Loading reads nothing else, and the key of the cache covers
/// every field.
#[derive(Clone, Copy)]
pub(crate) struct RowSource<'a> {
    /// Files of each data set.
    pub(crate) sets: &'a [Vec<PathBuf>],
    pub(crate) settings: &'a DataSettings,
    /// Rows of token ids need none.
    pub(crate) tokenizer: Option<&'a Tokenizer>,
    pub(crate) spec: &'a ModelSpec,
    pub(crate) reading: Reading,
    pub(crate) order: ResultOrder,
    pub(crate) options: &'a FileOptions,
    /// Schemas of the tools that the run can call.
    pub(crate) tools: Option<&'a [Value]>,
}

impl RowSource<'_> {
    /// Returns the treatment of calls in texts. A generation asks as its weights were trained, and a training keeps no
    /// earlier reading.
    pub(super) fn call_text(self) -> CallText {
        match self.tokenizer.map(|it| CallText::of(it.saved_prompting())) {
            _ if self.tools.is_some() => CallText::Read,
            Some(own) if own != CallText::Kept || self.settings.generates => own,
            _ => CallText::ReadWithAnswers,
        }
    }

    /// Returns whether the model takes images.
    pub(super) fn sees(self) -> bool {
        self.tokenizer.is_some_and(|it| it.image_format().processor().is_ok())
    }
}
