//! Parquet files, read record by record.

use std::fs::File;
use std::path::Path;

use fleetune_spec::Notice;
use parquet::basic::ConvertedType;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::{Field, Row};
use parquet::schema::types::Type;
use serde_json::{Map, Value};

use super::at;
use super::budget::{Budget, check_length};
use super::image_cells::{Binary, ImageReader};
use super::{FileRow, Next, RowFiles, Take, catch_panic, refusal, unsupported};
use crate::stored::RowRules;
use crate::{BasicError, Result};

/// Days from 1970 within which the `parquet` crate can print a date.
const DAYS_MAX: u64 = 90_000_000;
const MS_PER_DAY: u64 = 86_400_000;
/// Values of a column that are in memory at once, if they can be images. The crate's default is 1,024.
const IMAGES_AT_ONCE: usize = 16;

fn damaged(path: &Path, why: &str) -> BasicError {
    refusal(path, format!("no sound Parquet file: {why}"))
}

pub(super) fn metadata(path: &Path, file: File, key: &str) -> Result<Option<String>> {
    let reader =
        catch_panic(|| SerializedFileReader::new(file)).map_err(|why| damaged(path, &why))?;
    let mut pairs = reader.metadata().file_metadata().key_value_metadata().into_iter().flatten();
    Ok(pairs.find(|pair| pair.key == key).and_then(|pair| pair.value.clone()))
}

pub(super) fn rows(
    files: &mut RowFiles,
    path: &Path,
    file: File,
    bytes: u64,
    rules: RowRules,
    images: Option<&ImageReader<'_>>,
    take: &mut Take<'_>,
) -> Result<Next> {
    let damaged = |why: String| damaged(path, &why);
    let reader = catch_panic(|| SerializedFileReader::new(file)).map_err(damaged)?;
    for column in reader.metadata().row_groups().iter().flat_map(|group| group.columns()) {
        let mut budget = Budget::of(column.compressed_size().unsigned_abs().min(bytes));
        let spent = budget.spend(column.uncompressed_size().unsigned_abs());
        spent.map_err(|why| refusal(path, format!("column {}: {why}", column.column_path())))?;
    }
    // Without a schema, values of the type JSON stay text.
    let schema =
        rules.settings().keeps_parquet_types.then(|| reader.metadata().file_metadata().schema());
    let mut budget = Budget::of(bytes);
    let mut rows = catch_panic(|| reader.get_row_iter(None)).map_err(damaged)?;
    let descriptor = reader.metadata().file_metadata().schema_descr();
    let fields = descriptor.root_schema().get_fields();
    let names = Vec::from_iter(fields.iter().map(|field| field.name().to_owned()));
    let meanings = Binary::of_columns(images, &names);
    if meanings.iter().any(|it| matches!(it, Binary::Images(_)))
        || descriptor.columns().iter().any(|column| column.name() == "bytes")
    {
        rows = rows.with_batch_size(IMAGES_AT_ONCE);
    }
    let convert = |row: &Row| {
        let fields = row.get_column_iter().zip(&meanings).enumerate();
        Map::from_iter(fields.map(|(i, ((name, field), binary))| {
            (name.clone(), value(field, child(schema, i), *binary))
        }))
    };
    for number in 1_u64.. {
        let place = format!("{}: row {number}", path.display());
        let next = || rows.next().transpose().map(|row| row.map(|it| (convert(&it), it)));
        let Some((mut columns, row)) = catch_panic(next).map_err(|why| at(&place, why))? else {
            break;
        };
        for (name, field) in row.get_column_iter() {
            if !files.binary_columns.contains(name)
                && is_binary(field)
                && columns[name].to_string().contains(char::REPLACEMENT_CHARACTER)
            {
                files.binary_columns.insert(name.clone());
                let text = format!(
                    "{place}: column `{name}` has bytes that are not UTF-8; where it is used as \
                     text, they become `�`"
                );
                files.note(Notice::warning(text).to_string());
            }
        }
        budget.spend_on(&columns).map_err(|why| refusal(path, why))?;
        if rules.settings().keeps_parquet_types {
            check_length(&columns).map_err(|why| at(&place, why))?;
        } else {
            columns.retain(|_, value| !value.is_null());
        }
        if take(Ok(FileRow { place, columns }))? == Next::Stop {
            return Ok(Next::Stop);
        }
    }
    Ok(Next::Row)
}

/// Returns whether a field has bytes that [`value`] replaces, unless they are an image. It must go on
/// doing so, because slices, splits and the data hashes of checkpoints cover the text.
fn is_binary(field: &Field) -> bool {
    match field {
        Field::Bytes(bytes) => str::from_utf8(bytes.data()).is_err(),
        Field::Group(row) => row.get_column_iter().any(|(_, field)| is_binary(field)),
        Field::ListInternal(list) => list.elements().iter().any(is_binary),
        Field::MapInternal(map) => map.entries().iter().any(|(_, field)| is_binary(field)),
        _ => false,
    }
}

fn object(row: &Row, group: Option<&Type>, binary: Binary<'_>) -> Map<String, Value> {
    let fields = row.get_column_iter().enumerate();
    let entries = fields.map(|(i, (name, field))| {
        (name.clone(), value(field, child(group, i), binary.of_key(name)))
    });
    entries.collect()
}

fn child(group: Option<&Type>, index: usize) -> Option<&Type> {
    group.filter(|group| group.is_group())?.get_fields().get(index).map(AsRef::as_ref)
}

/// Converts a field. Its type `of` says whether a text is JSON.
fn value(field: &Field, of: Option<&Type>, binary: Binary<'_>) -> Value {
    let is = |converted| of.is_some_and(|of| of.get_basic_info().converted_type() == converted);
    let date = |days: u64| {
        if days < DAYS_MAX { field.to_string().into() } else { unsupported("date") }
    };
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
        Field::Str(text) if is(ConvertedType::JSON) => super::json::stored(text),
        Field::Str(text) => text.as_str().into(),
        // Old writers do not mark bytes as text.
        Field::Bytes(bytes) => binary
            .cell(bytes.data())
            .unwrap_or_else(|| String::from_utf8_lossy(bytes.data()).into()),
        // The schema gives each object the keys of all others, with null values.
        Field::Group(row) => {
            let mut object = object(row, of, binary);
            object.retain(|_, value| !value.is_null());
            object.into()
        }
        Field::ListInternal(list) => {
            // A list is a group with a repeated group of one element; old writers repeat a field.
            let element = if is(ConvertedType::LIST) { child(child(of, 0), 0) } else { of };
            list.elements().iter().map(|field| value(field, element, binary)).collect()
        }
        Field::MapInternal(map) => {
            let entry = |(key, field): &(Field, Field)| {
                let key = value(key, None, Binary::Other);
                let name = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
                (name, value(field, child(child(of, 0), 1), Binary::Other))
            };
            map.entries().iter().map(entry).collect::<Map<_, _>>().into()
        }
        Field::Date(days) => date(days.unsigned_abs().into()),
        Field::TimestampMillis(ms) => date(ms.unsigned_abs() / MS_PER_DAY),
        Field::TimestampMicros(us) => date(us.unsigned_abs() / MS_PER_DAY / 1000),
        Field::Decimal(_) | Field::TimeMillis(_) | Field::TimeMicros(_) => field.to_string().into(),
    }
}
