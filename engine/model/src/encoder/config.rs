//! Configurations of BERT, DistilBERT and RoBERTa, as that of candle's BERT.

use candle_transformers::models::bert::{Config, HiddenAct};
use serde_json::Value;

/// Most labels of a classifier that a message lists.
const LABELS_SHOWN: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    Bert,
    Distilled,
    Roberta,
}

/// Function from a classifier's logits to its scores, as transformers' pipeline chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Softmax,
    Sigmoid,
    Identity,
}

pub(super) struct EncoderConfig {
    pub(super) family: Family,
    /// Its `max_position_embeddings` counts from `first_position`.
    pub(super) bert: Config,
    /// Row of the first token in the table of positions.
    pub(super) first_position: usize,
    /// Names of the labels in their order; empty unless the model is a classifier.
    pub(super) labels: Vec<String>,
    pub(super) link: Link,
}

impl EncoderConfig {
    /// Reads the keys of `config.json`, or says why they cannot be run.
    pub(super) fn read(keys: &Value) -> Result<Self, String> {
        let refused = |key: &str, expected: &str| {
            format!("`{key}` in config.json is {}, expected {expected}", keys[key])
        };
        let family = match keys["model_type"].as_str() {
            Some("bert") => Family::Bert,
            Some("distilbert") => Family::Distilled,
            Some("roberta" | "xlm-roberta") => Family::Roberta,
            _ => {
                let expected = "a text encoder: bert, distilbert, roberta or xlm-roberta";
                return Err(refused("model_type", expected));
            }
        };
        if keys["position_embedding_type"].as_str().is_some_and(|kind| kind != "absolute") {
            return Err(refused("position_embedding_type", "absolute"));
        }
        if keys["is_decoder"] == true {
            return Err(refused("is_decoder", "false"));
        }
        let is_distilled = family == Family::Distilled;
        let key = |usual: &'static str, own: &'static str| if is_distilled { own } else { usual };
        let size = |key: &str| match keys[key].as_u64() {
            Some(size @ 1..=0x00ff_ffff) => Ok(size as usize),
            _ => Err(refused(key, "a whole number from 1 to 16777215")),
        };
        let activation = key("hidden_act", "activation");
        let hidden_act = match keys[activation].as_str() {
            None | Some("gelu") => HiddenAct::Gelu,
            Some("gelu_new" | "gelu_pytorch_tanh") => HiddenAct::GeluApproximate,
            Some("relu") => HiddenAct::Relu,
            Some(_) => return Err(refused(activation, "gelu, gelu_new or relu")),
        };
        let after_padding = keys["pad_token_id"].as_u64().unwrap_or(1).saturating_add(1);
        let first_position = if family == Family::Roberta { after_padding as usize } else { 0 };
        let positions = size("max_position_embeddings")?;
        let eps = keys["layer_norm_eps"].as_f64().filter(|_| !is_distilled);
        let bert = Config {
            vocab_size: size("vocab_size")?,
            hidden_size: size(key("hidden_size", "dim"))?,
            num_hidden_layers: size(key("num_hidden_layers", "n_layers"))?,
            num_attention_heads: size(key("num_attention_heads", "n_heads"))?,
            intermediate_size: size(key("intermediate_size", "hidden_dim"))?,
            hidden_act,
            max_position_embeddings: positions.saturating_sub(first_position),
            type_vocab_size: if is_distilled { 1 } else { size("type_vocab_size")? },
            layer_norm_eps: eps.unwrap_or(1e-12),
            model_type: None,
            ..Config::default()
        };
        let labels = labels(keys);
        let link = match (keys["problem_type"].as_str(), labels.len()) {
            (Some("regression"), _) => Link::Identity,
            (Some("multi_label_classification"), _) | (_, 1) => Link::Sigmoid,
            _ => Link::Softmax,
        };
        Ok(Self { family, bert, first_position, labels, link })
    }

    /// Finds a label by its name, then in any letter case, then by its index.
    pub(super) fn label_index(&self, label: &str) -> Result<usize, String> {
        let labels = &self.labels;
        if labels.is_empty() {
            return Err("it has no labels, expected a `ForSequenceClassification` model".into());
        }
        let found = labels.iter().position(|it| it == label);
        let found = found.or_else(|| labels.iter().position(|it| it.eq_ignore_ascii_case(label)));
        let found = found.or_else(|| label.parse::<usize>().ok().filter(|it| *it < labels.len()));
        found.ok_or_else(|| format!("`label` is {label:?}, expected one of {}", self.label_list()))
    }

    pub(super) fn label_list(&self) -> String {
        let shown = self.labels[..self.labels.len().min(LABELS_SHOWN)].join(", ");
        if self.labels.len() > LABELS_SHOWN { shown + ", …" } else { shown }
    }
}

fn labels(keys: &Value) -> Vec<String> {
    let class = keys["architectures"][0].as_str().unwrap_or_default();
    if !class.ends_with("ForSequenceClassification") {
        return Vec::new();
    }
    // transformers does not save its default of two numbered labels.
    let names = &keys["id2label"];
    let name = |index: usize| {
        names[index.to_string()].as_str().map_or_else(|| format!("LABEL_{index}"), str::to_owned)
    };
    (0..names.as_object().map_or(2, serde_json::Map::len)).map(name).collect()
}
