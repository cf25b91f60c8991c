//! Reads one column of a Parquet file.
//!
//! This uses the column readers of the `parquet` crate. Its record reader ignores logical types, and truncates `INT96`
//! timestamps to milliseconds.

use std::iter;

use anyhow::{Context as _, bail, ensure};
use hansa_client::Bytes;
use parquet::basic::Type as PhysicalType;
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::{DataType, Int96};
use parquet::errors::ParquetError;
use parquet::file::reader::RowGroupReader;
use parquet::schema::types::SchemaDescriptor;

use super::text::{Stored, TextForm};

/// How many values are decoded at once. Each may have a size of 1 MiB.
const BATCH: usize = 128;

/// The Julian day number of 1 January 1970.
const JULIAN_DAY_OF_1970: i128 = 2_440_588;

const NANOSECONDS_PER_DAY: i128 = 24 * 60 * 60 * 1_000_000_000;

const UNREADABLE: &str =
    "the file is corrupt or uses LZO compression: export it again with Snappy, gzip or Zstandard";

/// The values of a column in one row group. A null is `None`.
type Values = Box<dyn Iterator<Item = Result<Option<Stored>, ParquetError>>>;

/// A column that can be imported.
pub(super) struct Column {
    name: String,
    index: usize,
    form: TextForm,
    is_floating_point: bool,
    is_nullable: bool,
}

impl Column {
    /// Finds a top-level column by its name.
    pub(super) fn find(schema: &SchemaDescriptor, name: &str) -> anyhow::Result<Column> {
        let is_named = |index: &usize| schema.get_column_root(*index).name() == name;
        let Some(index) = (0..schema.num_columns()).find(is_named) else {
            let fields = schema.root_schema().get_fields();
            let names: Vec<&str> = fields.iter().map(|it| it.name()).collect();
            bail!(
                "the file has no column {name:?}: use one of {}",
                names.join(", ")
            );
        };
        let column = schema.column(index);
        let is_flat = schema.get_column_root(index).is_primitive() && column.max_rep_level() == 0;
        let Some(form) = TextForm::of(&column).filter(|_| is_flat) else {
            bail!("column {name:?} has a nested or unsupported type: cast it to a string");
        };
        Ok(Column {
            name: name.to_owned(),
            index,
            form,
            is_floating_point: matches!(
                column.physical_type(),
                PhysicalType::FLOAT | PhysicalType::DOUBLE
            ),
            is_nullable: column.max_def_level() > 0,
        })
    }

    /// Finds a column that can be a key. Programs spell floating-point numbers differently, so a lookup could miss the row.
    pub(super) fn find_key(schema: &SchemaDescriptor, name: &str) -> anyhow::Result<Column> {
        let column = Column::find(schema, name)?;
        ensure!(
            !column.is_floating_point,
            "column {name:?} has a floating-point type, which cannot be a key: cast it to a string, \
             an integer or a decimal"
        );
        Ok(column)
    }

    pub(super) fn cells(&self, group: &dyn RowGroupReader) -> anyhow::Result<Cells<'_>> {
        let bytes = |data: &[u8]| Stored::Bytes(Bytes::copy_from_slice(data));
        let values = match group.get_column_reader(self.index).context(UNREADABLE)? {
            ColumnReader::BoolColumnReader(reader) => self.values(reader, Stored::Bool),
            ColumnReader::Int32ColumnReader(reader) => self.values(reader, Stored::Int32),
            ColumnReader::Int64ColumnReader(reader) => self.values(reader, Stored::Int64),
            ColumnReader::Int96ColumnReader(reader) => self.values(reader, legacy_timestamp),
            ColumnReader::FloatColumnReader(reader) => self.values(reader, Stored::Float),
            ColumnReader::DoubleColumnReader(reader) => self.values(reader, Stored::Double),
            ColumnReader::ByteArrayColumnReader(reader) => {
                self.values(reader, move |it| bytes(it.data()))
            }
            ColumnReader::FixedLenByteArrayColumnReader(reader) => {
                self.values(reader, move |it| bytes(it.data()))
            }
        };
        Ok(Cells {
            column: self,
            values,
        })
    }

    fn values<T: DataType>(
        &self,
        mut reader: ColumnReaderImpl<T>,
        convert: impl Fn(T::T) -> Stored + 'static,
    ) -> Values {
        let is_nullable = self.is_nullable;
        let mut batch = Vec::<Option<Stored>>::new().into_iter();
        Box::new(iter::from_fn(move || {
            if batch.as_slice().is_empty() {
                let (mut levels, mut values) = (Vec::<i16>::new(), Vec::<T::T>::new());
                if let Err(error) = reader.read_records(BATCH, Some(&mut levels), None, &mut values)
                {
                    return Some(Err(error));
                }
                // A null has the definition level 0 and no entry in `values`.
                let mut values = values.into_iter().map(&convert);
                let read: Vec<Option<Stored>> = match is_nullable {
                    true => {
                        let value = |level: i16| if level > 0 { values.next() } else { None };
                        levels.into_iter().map(value).collect()
                    }
                    false => values.map(Some).collect(),
                };
                batch = read.into_iter();
            }
            batch.next().map(Ok)
        }))
    }
}

/// The remaining cells of a column in one row group.
pub(super) struct Cells<'a> {
    column: &'a Column,
    values: Values,
}

impl Cells<'_> {
    /// Returns the bytes to import for the next row.
    pub(super) fn read(&mut self) -> anyhow::Result<Bytes> {
        let Column { name, form, .. } = self.column;
        let value = self.values.next().context(UNREADABLE)?;
        let Some(value) = value.context(UNREADABLE)? else {
            bail!("column {name:?} is null: remove such rows or fill in a value");
        };
        form.format(value)
            .with_context(|| format!("column {name:?}"))
    }
}

/// Converts an `INT96` timestamp, as Hive, Athena and Spark write it: nanoseconds of the day, then the Julian day.
fn legacy_timestamp(value: Int96) -> Stored {
    let words = value.data();
    let nanoseconds = (i128::from(words[1].cast_signed()) << 32) + i128::from(words[0]);
    let days = i128::from(words[2].cast_signed()) - JULIAN_DAY_OF_1970;
    Stored::Int96(days * NANOSECONDS_PER_DAY + nanoseconds)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parquet::data_type::{ByteArray, ByteArrayType, Int32Type, Int64Type, Int96Type};
    use parquet::file::reader::{FileReader as _, SerializedFileReader};
    use parquet::file::writer::SerializedFileWriter;
    use parquet::schema::parser::parse_message_type;

    use super::*;

    /// Writes a file with one value in the column `c`, and reads it back as text.
    fn imported<T: DataType>(declaration: &str, value: T::T) -> anyhow::Result<String> {
        let schema = parse_message_type(&format!("message m {{ required {declaration}; }}"))?;
        let mut writer = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::default())?;
        let mut group = writer.next_row_group()?;
        let mut column = group.next_column()?.unwrap();
        column.typed::<T>().write_batch(&[value], None, None)?;
        column.close()?;
        group.close()?;
        let reader = SerializedFileReader::new(Bytes::from(writer.into_inner()?))?;
        let column = Column::find(reader.metadata().file_metadata().schema_descr(), "c")?;
        let bytes = column.cells(&*reader.get_row_group(0)?)?.read()?;
        Ok(String::from_utf8(bytes.to_vec())?)
    }

    #[test]
    fn integers_follow_their_logical_type() {
        for (annotation, value, text) in [
            ("INTEGER(64,false)", -1, "18446744073709551615"),
            ("DECIMAL(18,4)", -50, "-0.0050"),
            ("DECIMAL(18,0)", 50, "50"),
            (
                "TIMESTAMP(MILLIS,true)",
                172_800_000,
                "1970-01-03T00:00:00.000Z",
            ),
            (
                "TIMESTAMP(NANOS,false)",
                -1,
                "1969-12-31T23:59:59.999999999",
            ),
            ("TIMESTAMP_MICROS", 1, "1970-01-01T00:00:00.000001Z"),
            ("TIME(NANOS,false)", 3_723_000_000_004, "01:02:03.000000004"),
        ] {
            let read = imported::<Int64Type>(&format!("int64 c ({annotation})"), value);
            assert_eq!(read.unwrap(), text);
        }
        for (annotation, value, text) in [
            ("UINT_32", -1, "4294967295"),
            ("DATE", -1, "1969-12-31"),
            ("TIME_MILLIS", 1, "00:00:00.001Z"),
        ] {
            let read = imported::<Int32Type>(&format!("int32 c ({annotation})"), value);
            assert_eq!(read.unwrap(), text);
        }
        let infinite = imported::<Int32Type>("int32 c (DATE)", i32::MAX).unwrap_err();
        assert!(format!("{infinite:#}").contains("out of range"));
    }

    #[test]
    fn a_decimal_may_exceed_128_bits() {
        let mut unscaled = vec![0_u8; 17];
        unscaled[0] = 0xff;
        let read = imported::<ByteArrayType>("binary c (DECIMAL(40,2))", ByteArray::from(unscaled));
        assert_eq!(read.unwrap(), "-3402823669209384634633746074317682114.56");
    }

    #[test]
    fn a_legacy_timestamp_keeps_its_nanoseconds_in_any_year() {
        let mut value = Int96::new();
        value.set_data(1, 1, 5_373_484);
        let read = imported::<Int96Type>("int96 c", value);
        assert_eq!(read.unwrap(), "9999-12-31T00:00:04.294967297");
    }
}
