//! Parquet files, read record by record.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::{Field, Row};
use serde_json::{Map, Value};

use super::{FileRow, Next, bytes_of};
use crate::{BasicError, Result};

/// Largest size of all rows, relative to the file. Parquet stores repeated values once, so neither the size of a column
/// nor the number of rows limits it.
const RATIO_MAX: i64 = 1000;
const UNCHECKED_BYTES_MAX: i64 = 64 << 20;

pub(super) fn rows(
    path: &Path,
    file: File,
    take: &mut impl FnMut(FileRow) -> Result<Next>,
) -> Result<Next> {
    let refuse = |why: String| BasicError::input(format!("{}: {why}", path.display()));
    let damaged = |e: ParquetError| refuse(format!("no sound Parquet file: {e}"));
    let packed = file.metadata().map_err(|e| BasicError::io(path, e))?.len();
    let mut left = (packed as i64).saturating_mul(RATIO_MAX).max(UNCHECKED_BYTES_MAX);
    let reader = catch_panic(|| SerializedFileReader::new(file)).map_err(damaged)?;
    for group in reader.metadata().row_groups() {
        for column in group.columns() {
            let (packed, unpacked) = (column.compressed_size(), column.uncompressed_size());
            if unpacked > UNCHECKED_BYTES_MAX.max(packed.saturating_mul(RATIO_MAX)) {
                return Err(refuse(format!(
                    "column `{}` decompresses to more than {RATIO_MAX} times its size",
                    column.column_path()
                )));
            }
        }
    }
    let mut rows = catch_panic(|| reader.get_row_iter(None)).map_err(damaged)?;
    for number in 1.. {
        let place = format!("{}: row {number}", path.display());
        let row = match catch_panic(|| rows.next().transpose()) {
            Ok(None) => break,
            Ok(Some(row)) => row,
            Err(e) => return Err(BasicError::input(format!("{place}: {e}"))),
        };
        let columns = object(&row);
        left -= columns.values().map(bytes_of).sum::<usize>() as i64;
        if left < 0 {
            return Err(refuse(format!(
                "it decompresses to more than {RATIO_MAX} times its size; save it as JSONL if it is valid"
            )));
        }
        if take(FileRow { place, columns })? == Next::Stop {
            return Ok(Next::Stop);
        }
    }
    Ok(Next::Row)
}

/// Converts a panic of the `parquet` crate to an error. The crate does not check all numbers in a
/// file.
fn catch_panic<T>(read: impl FnOnce() -> Result<T, ParquetError>) -> Result<T, ParquetError> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err(ParquetError::General("the file is damaged".into())))
}

/// Returns the fields that are not null. The schema gives each row the keys of all rows, with null
/// values.
fn object(row: &Row) -> Map<String, Value> {
    let fields = row.get_column_iter().map(|(name, field)| (name.clone(), value(field)));
    fields.filter(|(_, value)| !value.is_null()).collect()
}

fn value(field: &Field) -> Value {
    match field {
        Field::Null => Value::Null,
        Field::Bool(b) => (*b).into(),
        Field::Byte(n) => (*n).into(),
        Field::Short(n) => (*n).into(),
        Field::Int(n) => (*n).into(),
        Field::Long(n) => (*n).into(),
        Field::UByte(n) => (*n).into(),
        Field::UShort(n) => (*n).into(),
        Field::UInt(n) => (*n).into(),
        Field::ULong(n) => (*n).into(),
        Field::Float16(x) => f64::from(x.to_f32()).into(),
        Field::Float(x) => f64::from(*x).into(),
        Field::Double(x) => (*x).into(),
        Field::Str(text) => text.as_str().into(),
        // Old writers do not mark bytes as text.
        Field::Bytes(bytes) => String::from_utf8_lossy(bytes.data()).into(),
        Field::Group(row) => object(row).into(),
        Field::ListInternal(list) => list.elements().iter().map(value).collect(),
        Field::MapInternal(map) => {
            let entry = |(key, field): &(Field, Field)| {
                let key = value(key);
                let name = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
                (name, value(field))
            };
            map.entries().iter().map(entry).collect::<Map<_, _>>().into()
        }
        other => other.to_string().into(),
    }
}
