//! `hansa kv get` and `contains`: reads of a single row.

use std::io::{self, Write as _};

use hansa_client::{Bytes, Etag, Fenced, Field, Value};
use serde_json::{Map, json};

use super::args::{ElementArgs, FieldKind, KeyArgs};
use super::{KvContext, call};
use crate::commands::data::fields::FieldsOption;
use crate::connect::cluster_time;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{projected_receipt, put_bytes, put_found, receipt};

/// Prints a register's bytes, a counter's total, or a row's concurrent values (*siblings*).
pub(super) async fn get(
    work: &KvContext<'_>,
    args: KeyArgs,
    kind: Option<FieldKind>,
    fields: &FieldsOption,
) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let call = call!(work, get(&args.keyspace, key.clone()));
    let call = work.on_field(call, &args, kind.unwrap_or_default().of())?;
    let projected = fields.apply(call).fenced().projected().await?;
    let projection = projected.projection.as_deref();
    let Fenced {
        reply: got, fence, ..
    } = projected.reply;
    let explain = work.options.explain;
    work.output.explain(explain, &got.receipt);
    work.output.explain_projection(explain, projection);
    work.output
        .explain_expiry(explain, got.found.expires_at, cluster_time(&work.client));
    work.output.explain_fence(explain, fence);
    let found = got.found.value.is_some();
    let printed = if work.output.is_json() {
        let mut object = Map::new();
        object.insert("keyspace".to_owned(), args.keyspace.into());
        put_bytes(&mut object, "key", &key.partition);
        if !key.sort.is_empty() {
            put_bytes(&mut object, "sort", &key.sort);
        }
        if let Some(field) = &args.field {
            put_bytes(&mut object, "field", &work.encoding.decode(field)?);
        }
        put_found(&mut object, &got.found, fence);
        object.insert(
            "receipt".to_owned(),
            projected_receipt(&got.receipt, projection),
        );
        work.output.json(&object.into())
    } else {
        match got.found.value {
            Some(Value::Bytes(bytes)) => work.output.value(&work.encoding.encode(&bytes)),
            Some(Value::Total(total)) => work.output.value(format!("{total}\n").as_bytes()),
            Some(Value::Member) => work.output.value(b"member\n"),
            Some(Value::Siblings(values)) => siblings(work, &values, &got.found.etag),
            None => {
                // Ignore a failure to print this message, because the exit code also reports that the key was not found.
                let _ = writeln!(io::stderr(), "not found");
                Ok(())
            }
        }
    };
    code_after_printing(printed, if found { Code::Ok } else { Code::No })
}

/// Prints a single value as raw bytes. Prints several values one per line, with advice on resolving them.
fn siblings(work: &KvContext<'_>, values: &[Bytes], etag: &Etag) -> Result<(), Failure> {
    if let [value] = values {
        if work.options.explain {
            let _ = writeln!(io::stderr(), "context    {etag}");
        }
        return work.output.value(&work.encoding.encode(value));
    }
    let lines = values.iter().map(|value| work.encoding.show(value) + "\n");
    work.output.value(lines.collect::<String>().as_bytes())?;
    let _ = writeln!(
        io::stderr(),
        "{} concurrent values; to replace them, put a merged value with --context {etag}",
        values.len()
    );
    Ok(())
}

/// Prints `yes` or `no`, and returns the matching exit code.
pub(super) async fn contains(work: &KvContext<'_>, args: ElementArgs) -> Result<Code, Failure> {
    let key = work.key(&args.key)?;
    let element = work.bytes(&args.element)?;
    let call = call!(work, contains(&args.key.keyspace, key, element));
    let reply = work.on_field(call, &args.key, Field::Set)?.await?;
    work.output.explain(work.options.explain, &reply.receipt);
    let printed = if work.output.is_json() {
        let receipt = receipt(&reply.receipt);
        let shown = json!({"member": reply.member, "receipt": receipt});
        work.output.json(&shown)
    } else {
        work.output
            .value(if reply.member { b"yes\n" } else { b"no\n" })
    };
    code_after_printing(printed, if reply.member { Code::Ok } else { Code::No })
}
