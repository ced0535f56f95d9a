//! Arrow files: streams, as `save_to_disk` of Hugging Face's `datasets` writes them, and Feather
//! files, which end with an index of their batches.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type,
    UInt16Type, UInt32Type, UInt64Type,
};
use arrow_array::{Array, ArrayRef, RecordBatchReader, downcast_dictionary_array};
use arrow_ipc::reader::{FileReader, StreamReader, read_footer_length};
use arrow_schema::{ArrowError, DataType, Field, Fields};
use serde_json::{Map, Value};

use super::at;
use super::budget::{Budget, check_text_bytes, counted_bytes};
use super::image_cells::{Binary, ImageReader};
use super::{FileRow, Next, Take, catch_panic, json, peek, refusal, unsupported};
use crate::{BasicError, Result};

/// First bytes of a Feather file.
const FEATHER: &[u8] = b"ARROW1\0\0";
/// First bytes of each message of a stream.
const MESSAGE: [u8; 4] = [0xFF; 4];

pub(super) fn begins(head: &[u8]) -> bool {
    head.starts_with(&MESSAGE) || head.starts_with(FEATHER)
}

fn damaged(path: &Path, why: &str) -> BasicError {
    refusal(path, format!("no sound Arrow file: {why}"))
}

/// Returns a value of the schema's metadata.
pub(super) fn metadata(
    path: &Path,
    file: BufReader<File>,
    bytes: u64,
    key: &str,
) -> Result<Option<String>> {
    Ok(batches(path, file, bytes)?.schema().metadata().get(key).cloned())
}

/// Checks the sizes that a file declares, and opens it.
fn batches(
    path: &Path,
    mut file: BufReader<File>,
    bytes: u64,
) -> Result<Box<dyn RecordBatchReader>> {
    let damaged = |why: String| damaged(path, &why);
    let is_feather = peek(&mut file, path)?.starts_with(FEATHER);
    let unpacked =
        if is_feather { feather_bytes(&mut file, bytes) } else { stream_bytes(&mut file) };
    let unpacked = unpacked.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it is cut off; is the file complete?".into()),
        io::ErrorKind::InvalidData => damaged(error.to_string()),
        _ => BasicError::io(path, error),
    })?;
    Budget::of(bytes).spend(unpacked).map_err(|why| refusal(path, why))?;
    file.rewind().map_err(|error| BasicError::io(path, error))?;
    let open = || -> Result<Box<dyn RecordBatchReader>, ArrowError> {
        Ok(if is_feather {
            Box::new(FileReader::try_new(file, None)?)
        } else {
            Box::new(StreamReader::try_new(file, None)?)
        })
    };
    catch_panic(open).map_err(damaged)
}

pub(super) fn rows(
    path: &Path,
    file: BufReader<File>,
    bytes: u64,
    images: Option<&ImageReader<'_>>,
    take: &mut Take<'_>,
) -> Result<Next> {
    let damaged = |why: String| damaged(path, &why);
    let mut batches = batches(path, file, bytes)?;
    let (mut budget, mut number) = (Budget::of(bytes), 0_u64);
    while let Some(batch) = catch_panic(|| batches.next().transpose()).map_err(damaged)? {
        let fields = batch.schema_ref().fields();
        let names = Vec::from_iter(fields.iter().map(|field| field.name().clone()));
        let meanings = Binary::of_columns(images, &names);
        for index in 0..batch.num_rows() {
            number += 1;
            let place = format!("{}: row {number}", path.display());
            let columns = catch_panic(|| object(fields, batch.columns(), index, &meanings, &mut 0));
            let columns = columns.map_err(|why| at(&place, why))?;
            budget.spend_on(&columns).map_err(|why| refusal(path, why))?;
            if take(Ok(FileRow { place, columns }))? == Next::Stop {
                return Ok(Next::Stop);
            }
        }
    }
    Ok(Next::Row)
}

/// Returns the size that the compressed buffers of a stream declare. Fails if the stream lacks its
/// end mark, which the decoder would not notice.
fn stream_bytes(file: &mut BufReader<File>) -> io::Result<u64> {
    let mut total = 0_u64;
    while let Some(bytes) = message_bytes(file)? {
        total = total.saturating_add(bytes);
    }
    Ok(total)
}

/// Returns the size that the batches of a Feather file with `bytes` declare.
fn feather_bytes(file: &mut BufReader<File>, bytes: u64) -> io::Result<u64> {
    const TAIL_BYTES: u64 = 10;
    let cut = || io::Error::from(io::ErrorKind::UnexpectedEof);
    let tail = bytes.checked_sub(TAIL_BYTES).ok_or_else(cut)?;
    file.seek(SeekFrom::Start(tail))?;
    let length = read_footer_length(next(file)?).map_err(|_| cut())?;
    file.seek(SeekFrom::Start(tail.checked_sub(length as u64).ok_or_else(invalid)?))?;
    let mut footer = vec![0; length];
    file.read_exact(&mut footer)?;
    let footer = arrow_ipc::root_as_footer(&footer).map_err(|_| invalid())?;
    let (mut total, mut stored) = (0_u64, 0);
    for block in [footer.dictionaries(), footer.recordBatches()].into_iter().flatten().flatten() {
        stored += offset(block.metaDataLength().into())? + offset(block.bodyLength())?;
        if stored > bytes {
            return Err(invalid());
        }
        file.seek(SeekFrom::Start(offset(block.offset())?))?;
        total = total.saturating_add(message_bytes(file)?.ok_or_else(invalid)?);
    }
    Ok(total)
}

/// Skips a message, and returns the size that its compressed buffers declare; `None` at the end mark.
fn message_bytes(file: &mut BufReader<File>) -> io::Result<Option<u64>> {
    if next(file)? != MESSAGE {
        return Err(invalid());
    }
    let (length, mut header) = (u32::from_le_bytes(next(file)?), Vec::new());
    if length == 0 {
        return Ok(None);
    }
    if file.take(length.into()).read_to_end(&mut header)? < length as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let message = arrow_ipc::root_as_message(&header).map_err(|_| invalid())?;
    let (body, mut total) = (file.stream_position()?, 0_u64);
    let batch = message.header_as_record_batch();
    let batch = batch.or_else(|| message.header_as_dictionary_batch()?.data());
    let packed = batch.filter(|batch| batch.compression().is_some());
    for buffer in packed.and_then(|batch| batch.buffers()).into_iter().flatten() {
        if buffer.length() > 0 {
            file.seek(SeekFrom::Start(body + offset(buffer.offset())?))?;
            // −1 marks a buffer that is not compressed.
            total = total.saturating_add(i64::from_le_bytes(next(file)?).max(0).unsigned_abs());
        }
    }
    file.seek(SeekFrom::Start(body + offset(message.bodyLength())?))?;
    Ok(Some(total))
}

fn next<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map(|()| bytes)
}

/// Checks a position or a size. No file of rows has a terabyte, and seeking fails far beyond that.
fn offset(number: i64) -> io::Result<u64> {
    u64::try_from(number).ok().filter(|number| *number < 1 << 40).ok_or_else(invalid)
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a message is damaged")
}

fn object(
    fields: &Fields,
    arrays: &[ArrayRef],
    index: usize,
    meanings: &[Binary<'_>],
    text_bytes: &mut usize,
) -> Result<Map<String, Value>, String> {
    let columns = fields.iter().zip(arrays).zip(meanings);
    let entries = columns.map(|((field, array), binary)| {
        Ok((field.name().clone(), value(field, array, index, *binary, text_bytes)?))
    });
    entries.collect()
}

/// Converts the element `i` of an array, and adds its length to `text_bytes`, the length of the row.
fn value(
    field: &Field,
    array: &dyn Array,
    i: usize,
    binary: Binary<'_>,
    text_bytes: &mut usize,
) -> Result<Value, String> {
    *text_bytes += 2;
    check_text_bytes(*text_bytes)?;
    if array.is_null(i) {
        return Ok(Value::Null);
    }
    let mut text = |text: &str| {
        *text_bytes += counted_bytes(text);
        check_text_bytes(*text_bytes)?;
        let is_json = field.extension_type_name() == Some("arrow.json");
        Ok::<Value, String>(if is_json { json::stored(text) } else { text.into() })
    };
    let list = |item: &Field, items: ArrayRef, text_bytes: &mut usize| {
        (0..items.len())
            .map(|i| value(item, &items, i, binary, text_bytes))
            .collect::<Result<Value, _>>()
    };
    let image = |bytes: &[u8]| binary.cell(bytes).unwrap_or_else(|| unsupported(array.data_type()));
    Ok(match array.data_type() {
        DataType::Null => Value::Null,
        DataType::Boolean => array.as_boolean().value(i).into(),
        DataType::Int8 => array.as_primitive::<Int8Type>().value(i).into(),
        DataType::Int16 => array.as_primitive::<Int16Type>().value(i).into(),
        DataType::Int32 => array.as_primitive::<Int32Type>().value(i).into(),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(i).into(),
        DataType::UInt8 => array.as_primitive::<UInt8Type>().value(i).into(),
        DataType::UInt16 => array.as_primitive::<UInt16Type>().value(i).into(),
        DataType::UInt32 => array.as_primitive::<UInt32Type>().value(i).into(),
        DataType::UInt64 => array.as_primitive::<UInt64Type>().value(i).into(),
        DataType::Float16 => array.as_primitive::<Float16Type>().value(i).to_f64().into(),
        DataType::Float32 => f64::from(array.as_primitive::<Float32Type>().value(i)).into(),
        DataType::Float64 => array.as_primitive::<Float64Type>().value(i).into(),
        DataType::Utf8 => text(array.as_string::<i32>().value(i))?,
        DataType::LargeUtf8 => text(array.as_string::<i64>().value(i))?,
        DataType::Utf8View => text(array.as_string_view().value(i))?,
        DataType::Binary => image(array.as_binary::<i32>().value(i)),
        DataType::LargeBinary => image(array.as_binary::<i64>().value(i)),
        DataType::BinaryView => image(array.as_binary_view().value(i)),
        DataType::List(item) => list(item, array.as_list::<i32>().value(i), text_bytes)?,
        DataType::LargeList(item) => list(item, array.as_list::<i64>().value(i), text_bytes)?,
        DataType::FixedSizeList(item, _) => {
            list(item, array.as_fixed_size_list().value(i), text_bytes)?
        }
        // The schema gives each object the keys of all others, with null values.
        DataType::Struct(fields) => {
            let meanings = Vec::from_iter(fields.iter().map(|field| binary.of_key(field.name())));
            let mut object = object(fields, array.as_struct().columns(), i, &meanings, text_bytes)?;
            object.retain(|_, value| !value.is_null());
            object.into()
        }
        _ => downcast_dictionary_array!(
            array => match array.key(i) {
                Some(key) => value(field, array.values(), key, binary, text_bytes)?,
                None => Value::Null,
            },
            other => unsupported(other)
        ),
    })
}
