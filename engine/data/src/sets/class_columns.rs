//! Names for the numbered classes in the rows that a generation writes. Its output cannot store them as
//! the `ClassLabel` of a Parquet or Arrow file does.

use serde_json::{Map, Value};

use super::prompts::Prompts;
use crate::Result;
use crate::column_names::written_name;
use crate::rows::features::{ClassNames, stored_class_names};

/// First prompt of each file, with the names that the file stores.
#[derive(Clone, Debug)]
pub struct ClassColumns(Vec<(usize, ClassNames)>);

impl ClassColumns {
    /// Takes prompts that are in the order of their files.
    ///
    /// # Errors
    /// If the files cannot be read again.
    pub fn of(prompts: &Prompts) -> Result<Self> {
        let origin = &prompts.rows.origin;
        let names = origin.files.iter().map(|path| stored_class_names(path));
        let names = names.collect::<Result<Vec<_>>>()?;
        let are_same = names.windows(2).all(|pair| pair[0] == pair[1]);
        let starts = if are_same { vec![0] } else { origin.starts()? };
        Ok(Self(starts.into_iter().zip(names).collect()))
    }

    /// Adds the column `NAME_text` for each column of classes to the row of the prompt with this index,
    /// unless the row has it in any spelling. `renamed` gives the name that a column of the file has in
    /// the row.
    pub fn add_names(
        &self,
        index: usize,
        row: &mut Map<String, Value>,
        renamed: impl Fn(&str) -> String,
    ) {
        let Some((_, stored)) = self.0.iter().rfind(|(start, _)| *start <= index) else { return };
        for (column, names) in stored {
            let column = renamed(column);
            let added = format!("{column}_text");
            if written_name(row, &added).is_none()
                && let Some(cell) = row.get(&column).map(|codes| named(codes, names))
            {
                row.insert(added, cell);
            }
        }
    }
}

/// Returns the name of a code, or those of a list. A code without one, such as -1, becomes null.
fn named(cell: &Value, names: &[String]) -> Value {
    if let Value::Array(codes) = cell {
        return codes.iter().map(|code| named(code, names)).collect();
    }
    let name = cell.as_u64().and_then(|code| names.get(code as usize));
    name.map_or(Value::Null, |name| Value::from(name.as_str()))
}
