//! The option `--fields`, which limits a read to some fields.

use clap::Args;
use hansa_client::{Call, Changes};

use crate::terminal::parse::non_empty_word;

#[derive(Args, Clone, Debug)]
pub(crate) struct FieldsOption {
    /// Read only these fields of a map, or these top-level members of a JSON object, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = non_empty_word)]
    fields: Vec<String>,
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
