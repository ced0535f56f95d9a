//! PEFT's `trainable_token_indices`: trained rows of embedding and head. Once the base is known they
//! become whole tables, as with `modules_to_save`.

use std::collections::BTreeMap;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{edit, view};
use fleetune_spec::model_spec::{EMBEDDING_MODULE, HEAD_MODULE};
use fleetune_spec::peft::Spelling;
use serde::Deserialize;
use serde_json::Value;

use super::file_layout::Tensors;
use super::keys::PREFIX;
use super::placeholder::is_placeholder;
use crate::{EngineError, Result};

pub(super) const KEY: &str = "trainable_token_indices";
/// End of the key of the rows. They replace those of the base, whatever the name suggests.
const ROWS: &str = "token_adapter.trainable_tokens_delta";

/// Ids of the trained tokens by the module of their table.
pub(super) type TokenIds = BTreeMap<&'static str, Vec<usize>>;

/// Reads the value of [`KEY`]: ids for the embedding, or ids by the name of a module.
pub(super) fn ids(value: &Value, spelling: Spelling) -> Result<TokenIds, String> {
    let list = |value: &Value| {
        Vec::<usize>::deserialize(value).map_err(|e| format!("`{KEY}` needs lists of ids: {e}"))
    };
    let of_table = |(name, ids): (&String, &Value)| {
        let is_named = |table: &&str| spelling.spell(table).ends_with(name.as_str());
        let Some(table) = [EMBEDDING_MODULE, HEAD_MODULE].into_iter().find(is_named) else {
            let name = name.escape_debug();
            return Err(format!("`{KEY}` names `{name}`, expected the embedding or lm_head"));
        };
        Ok((table, list(ids)?))
    };
    let mut ids = match value {
        Value::Null => TokenIds::new(),
        Value::Object(tables) => tables.iter().map(of_table).collect::<Result<_, _>>()?,
        ids => [(EMBEDDING_MODULE, list(ids)?)].into(),
    };
    ids.retain(|_, ids| !ids.is_empty());
    Ok(ids)
}

/// Trained rows of one table.
#[derive(Clone, Debug)]
pub(super) struct TokenRows {
    ids: Vec<usize>,
    /// `[ids, H]`.
    rows: Tensor,
}

impl TokenRows {
    /// Takes the rows of each table out of `tensors`. The error completes the path of the file.
    pub(super) fn take(
        tensors: &mut Tensors,
        ids: &TokenIds,
    ) -> Result<BTreeMap<&'static str, Self>, String> {
        let mut found = BTreeMap::new();
        for table in [EMBEDDING_MODULE, HEAD_MODULE] {
            // A tied head has the ids of the embedding, and may have no tensor of its own.
            let Some(own) = ids.get(table).or(ids.get(EMBEDDING_MODULE)) else { continue };
            match tensors.remove(&format!("{PREFIX}{table}.{ROWS}")) {
                Some(rows) => drop(found.insert(table, Self { ids: own.clone(), rows })),
                None if table == HEAD_MODULE && ids.get(EMBEDDING_MODULE) == Some(own) => {}
                None => return Err(format!("has no `{table}.{ROWS}`, which `{KEY}` asks for")),
            }
        }
        Ok(found)
    }

    /// Returns a copy of `table`, the weight `name`, with these rows.
    pub(super) fn written_into(&self, name: &str, table: &Tensor) -> Result<Tensor> {
        let wrong = |why: String| Err(EngineError::input(format!("adapter: `{KEY}` {why}")));
        let (found, whole) = (self.rows.dims(), table.dims());
        let (count, width) = match *whole {
            [count, width] if found == [self.ids.len(), width] => (count, width),
            _ => {
                let ids = self.ids.len();
                return wrong(format!(
                    "has {ids} ids and rows of {found:?}, but `{name}` is {whole:?}; was it trained on another base?"
                ));
            }
        };
        if let Some(id) = self.ids.iter().find(|id| **id >= count) {
            return wrong(format!(
                "has the id {id}, but `{name}` has {count} rows; save the adapter with \
                 `save_embedding_layers=True`, or use the resized base"
            ));
        }
        if is_placeholder(table) {
            return Ok(table.clone());
        }
        let (copy, rows) = (table.copy()?, view(&self.rows)?);
        edit(&copy, |all| {
            for (at, id) in self.ids.iter().enumerate() {
                all[id * width..][..width].copy_from_slice(&rows[at * width..][..width]);
            }
        })?;
        Ok(copy)
    }
}
