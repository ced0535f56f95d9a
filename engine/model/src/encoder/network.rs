//! Layers of an encoder, by candle-transformers.
//!
//! DistilBERT and RoBERTa run as its BERT, with renamed tensors. Its own DistilBERT approximates
//! GELU, which transformers does not.

use std::collections::HashMap;

use candle_core::{DType, Device, Result, Tensor};
use candle_nn::{Linear, VarBuilder, linear, ops};
use candle_transformers::models::bert::BertModel;
use fleetune_data::encoder_tokenizer::EncoderTokens;

use super::config::{EncoderConfig, Family, Link};
use super::sentence::Pooling;

/// Parts of names in DistilBERT, RoBERTa and the first BERT models, and those of today's BERT.
const RENAMED: [(&str, &str); 14] = [
    ("transformer.layer.", "encoder.layer."),
    (".q_lin.", ".self.query."),
    (".k_lin.", ".self.key."),
    (".v_lin.", ".self.value."),
    (".out_lin.", ".output.dense."),
    (".sa_layer_norm.", ".attention.output.LayerNorm."),
    (".ffn.lin1.", ".intermediate.dense."),
    (".ffn.lin2.", ".output.dense."),
    (".output_layer_norm.", ".output.LayerNorm."),
    ("pre_classifier.", "pooler.dense."),
    ("classifier.dense.", "pooler.dense."),
    ("classifier.out_proj.", "classifier."),
    (".gamma", ".weight"),
    (".beta", ".bias"),
];

fn bert_name(name: &str) -> Option<String> {
    let name = match name.split_once('.') {
        // RoBERTa's classifier has a layer of its own in place of this one.
        Some(("roberta", rest)) if rest.starts_with("pooler.") => return None,
        Some(("bert" | "distilbert" | "roberta", rest)) => rest,
        _ => name,
    };
    Some(RENAMED.iter().fold(name.to_owned(), |name, (own, bert)| name.replace(*own, bert)))
}

struct Classifier {
    dense: Linear,
    activation: fn(&Tensor) -> Result<Tensor>,
    output: Linear,
    link: Link,
}

pub(super) struct Network {
    bert: BertModel,
    classifier: Option<Classifier>,
    /// Whether it has an embedding for the second text of a pair.
    has_segments: bool,
}

impl Network {
    /// Takes tensors by their names in the files. Fails if one is missing or has another shape.
    pub(super) fn new(
        stored: HashMap<String, Tensor>,
        config: &EncoderConfig,
        classifies: bool,
    ) -> Result<Self> {
        let mut tensors = HashMap::new();
        for (name, tensor) in stored {
            if let Some(name) = bert_name(&name) {
                tensors.insert(name, tensor.to_dtype(DType::F32)?);
            }
        }
        if let Some(table) = tensors.get_mut("embeddings.position_embeddings.weight") {
            *table = table.narrow(0, config.first_position, config.bert.max_position_embeddings)?;
        }
        let width = config.bert.hidden_size;
        let is_distilled = config.family == Family::Distilled;
        if is_distilled {
            let no_types = Tensor::zeros((1, width), DType::F32, &Device::Cpu)?;
            tensors.insert("embeddings.token_type_embeddings.weight".into(), no_types);
        }
        let weights = VarBuilder::from_tensors(tensors, DType::F32, &Device::Cpu);
        let classifier = || -> Result<Classifier> {
            Ok(Classifier {
                dense: linear(width, width, weights.pp("pooler.dense"))?,
                activation: if is_distilled { Tensor::relu } else { Tensor::tanh },
                output: linear(width, config.labels.len(), weights.pp("classifier"))?,
                link: config.link,
            })
        };
        let classifier = classifies.then(classifier).transpose()?;
        let has_segments = config.bert.type_vocab_size > 1;
        Ok(Self { bert: BertModel::load(weights, &config.bert)?, classifier, has_segments })
    }

    /// Returns the scores of the labels, `[B, labels]`, or else the embeddings, `[B, H]`.
    pub(super) fn forward(
        &self,
        rows: &[&EncoderTokens],
        pooling: Pooling,
    ) -> Result<Vec<Vec<f32>>> {
        let longest = rows.iter().map(|row| row.ids.len()).max().unwrap_or(0);
        let (mut ids, mut types, mut mask) = (Vec::new(), Vec::new(), Vec::new());
        for row in rows {
            ids.extend((0..longest).map(|at| row.ids.get(at).copied().unwrap_or(0)));
            types.extend((0..longest).map(|at| row.type_ids.get(at).copied().unwrap_or(0)));
            mask.extend((0..longest).map(|at| u8::from(at < row.ids.len())));
        }
        if !self.has_segments {
            types.fill(0);
        }
        let ids = Tensor::from_vec(ids, (rows.len(), longest), &Device::Cpu)?;
        let types = Tensor::from_vec(types, (rows.len(), longest), &Device::Cpu)?;
        let mask = Tensor::from_vec(mask, (rows.len(), longest), &Device::Cpu)?;
        let states = self.bert.forward(&ids, &types, Some(&mask))?;
        let mut pooled = Vec::new();
        for (at, row) in rows.iter().enumerate() {
            let states = states.get(at)?.narrow(0, 0, row.ids.len())?;
            pooled.push(match pooling {
                Pooling::First => states.get(0)?,
                Pooling::Mean => states.mean(0)?,
                Pooling::Max => states.max(0)?,
            });
        }
        let pooled = Tensor::stack(&pooled, 0)?;
        let Some(head) = &self.classifier else { return pooled.to_vec2() };
        let logits = (head.activation)(&pooled.apply(&head.dense)?)?.apply(&head.output)?;
        match head.link {
            Link::Softmax => ops::softmax_last_dim(&logits)?.to_vec2(),
            Link::Sigmoid => ops::sigmoid(&logits)?.to_vec2(),
            Link::Identity => logits.to_vec2(),
        }
    }
}
