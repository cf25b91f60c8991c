//! The option `--fields`, which limits a read to some fields.

use clap::Args;
use hansa_client::{Call, Changes};

#[derive(Args, Clone, Debug)]
pub(crate) struct FieldsOption {
    /// Read only these fields of a map, or these top-level members of a JSON object, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = field_name)]
    fields: Vec<String>,
}

/// An empty name usually comes from an unset shell variable.
fn field_name(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Err("a field name is empty: pass names such as town,segment".to_owned()),
        name => Ok(name.to_owned()),
    }
}

impl FieldsOption {
    pub(crate) fn apply<R>(&self, call: Call<R>) -> Call<R> {
        match self.fields.is_empty() {
            true => call,
            false => call.fields(&self.fields),
        }
    }

    pub(crate) fn apply_to_stream(&self, stream: Changes) -> Changes {
        match self.fields.is_empty() {
            true => stream,
            false => stream.fields(&self.fields),
        }
    }
}
