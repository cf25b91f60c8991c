//! `members`, `fields`, `scan` and index queries: print results page by page, until the end or the limit is reached.

use hansa_client::{
    Bytes, Call, Count, Field, Key, Keys, Members, Page, Paged, Pages, ProjectedPage, ProjectedRow,
    Receipt, RowKey, Value,
};
use serde_json::{Map, Value as Json};

use super::args::KeyArgs;
use super::range::{RangeArgs, ScanArgs, page_size};
use super::{KvContext, call};
use crate::commands::data::fields::FieldsOption;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::{
    Style, WITHHELD, projected_receipt, put_bytes, put_expiry, put_value, receipt, show_value,
};
use crate::terminal::text::Encoding;

pub(super) async fn members(
    work: &KvContext<'_>,
    args: KeyArgs,
    range: &RangeArgs,
) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let call = call!(work, members(&args.keyspace, key));
    let call = range.apply(work.encoding, work.on_field(call, &args, Field::Set)?)?;
    if range.count {
        return print_count(work, range, &call.count().await?);
    }
    let (pages, limit) = (call.pages(), range.limit);
    let object = |element: &Bytes| {
        let mut object = Map::new();
        put_bytes(&mut object, "element", element);
        object.into()
    };
    let encoding = work.encoding;
    let show = |element: &Bytes| vec![encoding.show(element)];
    let shape = ItemFormat {
        head: &["element"],
        show: &show,
        object: &object,
    };
    list(
        work,
        pages,
        limit,
        |page| (page.elements, page.receipt),
        shape,
    )
    .await
}

/// Lists the rows of a keyspace, or the rows of one partition key whose sort keys have a prefix.
pub(super) async fn scan(work: &KvContext<'_>, args: ScanArgs) -> Result<Code, Failure> {
    let (encoding, limit) = (work.encoding, args.range.limit);
    let call = match (&args.key, &args.key_prefix) {
        (Some(key), _) => {
            let rows = encoding.decode_scope(key, args.prefix.as_deref())?;
            call!(work, query(&args.keyspace, rows))
        }
        (None, Some(prefix)) => call!(work, scan_prefix(&args.keyspace, encoding.decode(prefix)?)),
        (None, None) => call!(work, scan(&args.keyspace)),
    };
    let mut call = args.range.apply(encoding, args.fields.apply(call))?;
    if let Some(key) = args.start.key(encoding)? {
        call = call.start_after(key);
    }
    if let Some(slice) = args.slice {
        call = call.slice(slice.number, slice.count);
    }
    if args.partition_keys {
        let show = |row: &RowKey| vec![encoding.show(&row.key.partition)];
        return list_keys(work, call.partition_keys().pages(), limit, &["key"], &show).await;
    }
    let selection = match (args.keys_only, args.conflicts) {
        (true, _) => Selection::Keys,
        (_, true) => Selection::Conflicts,
        _ => Selection::Rows,
    };
    rows(work, call, &args.range, selection).await
}

/// The output of a scan or an index query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    Rows,
    Keys,
    /// The rows that have several concurrent values. This command selects them.
    Conflicts,
    /// The duplicates of a unique index. The node selects them.
    Duplicates,
}

/// Prints or counts the rows of a call to which `range` has been applied.
pub(super) async fn rows(
    work: &KvContext<'_>,
    call: Call<Page>,
    range: &RangeArgs,
    selection: Selection,
) -> Result<Code, Failure> {
    let (encoding, limit) = (work.encoding, range.limit);
    if range.count {
        return print_count(work, range, &call.count().await?);
    }
    if selection == Selection::Keys {
        let show =
            |row: &RowKey| key_cells(encoding, &row.key, row.field.as_ref(), row.element.as_ref());
        let head = ["key", "sort", "element"];
        return list_keys(work, call.keys_only().pages(), limit, &head, &show).await;
    }
    // Conflicts and duplicates are selected from a page that has been read, and may be rare. Request full pages for them, even if
    // `--limit` is small.
    let size = page_size(limit.filter(|_| selection == Selection::Rows));
    let pages = call.page_size(size).projected().pages();
    let show = |row: &ProjectedRow| show_row(encoding, row);
    let shape = ItemFormat {
        head: &["key", "sort", "element", "value", "etag"],
        show: &show,
        object: &row_object,
    };
    let take = |mut page: ProjectedPage| {
        let several =
            |row: &ProjectedRow| matches!(&row.value, Some(Value::Siblings(it)) if it.len() > 1);
        page.rows
            .retain(|row| selection != Selection::Conflicts || several(row));
        (page.rows, page.receipt)
    };
    list(work, pages, limit, take, shape).await
}

/// Lists the fields of one map.
pub(super) async fn fields(
    work: &KvContext<'_>,
    args: KeyArgs,
    range: &RangeArgs,
    keys_only: bool,
    selected: &FieldsOption,
) -> Result<Code, Failure> {
    if args.field.is_some() {
        let advice =
            "`kv fields` lists all fields: omit --field, or use `kv get` to read one field";
        return Err(Failure::local(advice));
    }
    let call = call!(work, fields(&args.keyspace, work.key(&args)?));
    let (encoding, limit) = (work.encoding, range.limit);
    let call = range.apply(encoding, selected.apply(call))?;
    if range.count {
        return print_count(work, range, &call.count().await?);
    }
    if keys_only {
        let show = |row: &RowKey| field_cells(encoding, row.field.as_ref(), row.element.as_ref());
        let head = ["field", "type", "element"];
        return list_keys(work, call.keys_only().pages(), limit, &head, &show).await;
    }
    let pages = call.projected().pages();
    let show = |row: &ProjectedRow| {
        let mut cells = field_cells(encoding, row.field.as_ref(), row.element.as_ref());
        cells.extend([value_cell(encoding, row), row.etag.to_string()]);
        cells
    };
    let shape = ItemFormat {
        head: &["field", "type", "element", "value", "etag"],
        show: &show,
        object: &row_object,
    };
    list(work, pages, limit, |page| (page.rows, page.receipt), shape).await
}

fn print_count(work: &KvContext<'_>, range: &RangeArgs, counted: &Count) -> Result<Code, Failure> {
    // A request cannot have the limit 0, so `--limit 0` was sent as 1. Correct the count here.
    let count = if range.limit == Some(0) {
        0
    } else {
        counted.count
    };
    let json = serde_json::json!({"count": count, "receipt": receipt(&counted.receipt)});
    work.output.either(&json, &format!("{count}\n"))?;
    work.output.explain(work.options.explain, &counted.receipt);
    Ok(Code::Ok)
}

async fn list_keys(
    work: &KvContext<'_>,
    pages: Pages<Keys>,
    limit: Option<usize>,
    head: &[&str],
    show: &dyn Fn(&RowKey) -> Vec<String>,
) -> Result<Code, Failure> {
    let object = |row: &RowKey| {
        Json::from(key_object(
            &row.key,
            row.field.as_ref(),
            row.element.as_ref(),
        ))
    };
    let shape = ItemFormat {
        head,
        show,
        object: &object,
    };
    list(work, pages, limit, |page| (page.rows, page.receipt), shape).await
}

/// The columns `field`, `type` and `element`.
fn field_cells(encoding: Encoding, field: Option<&Field>, element: Option<&Bytes>) -> Vec<String> {
    let field = field.map(Field::parts);
    let (kind, name) = field.map_or(("", String::new()), |(kind, it)| (kind, encoding.show(it)));
    let element = element.map(|element| encoding.show(element));
    vec![name, kind.to_owned(), element.unwrap_or_default()]
}

/// The columns `key`, `sort` and `element`.
fn key_cells(
    encoding: Encoding,
    key: &Key,
    field: Option<&Field>,
    element: Option<&Bytes>,
) -> Vec<String> {
    let field = field.map(|field| {
        let (kind, name) = field.parts();
        format!("{kind} {}", encoding.show(name))
    });
    let element = element.map(|element| encoding.show(element));
    let element = match (field, element) {
        (Some(field), Some(element)) => Some(format!("{field} {element}")),
        (field, element) => field.or(element),
    };
    vec![
        encoding.show(&key.partition),
        encoding.show(&key.sort),
        element.unwrap_or_default(),
    ]
}

fn value_cell(encoding: Encoding, row: &ProjectedRow) -> String {
    match &row.value {
        Some(value) => show_value(encoding, value),
        None => WITHHELD.to_owned(),
    }
}

fn show_row(encoding: Encoding, row: &ProjectedRow) -> Vec<String> {
    let mut cells = key_cells(encoding, &row.key, row.field.as_ref(), row.element.as_ref());
    cells.extend([value_cell(encoding, row), row.etag.to_string()]);
    cells
}

fn key_object(key: &Key, field: Option<&Field>, element: Option<&Bytes>) -> Map<String, Json> {
    let mut object = Map::new();
    put_bytes(&mut object, "key", &key.partition);
    if !key.sort.is_empty() {
        put_bytes(&mut object, "sort", &key.sort);
    }
    if let Some((kind, name)) = field.map(Field::parts) {
        put_bytes(&mut object, "field", name);
        object.insert("type".to_owned(), kind.into());
    }
    if let Some(element) = element {
        put_bytes(&mut object, "element", element);
    }
    object
}

fn row_object(row: &ProjectedRow) -> Json {
    let mut object = key_object(&row.key, row.field.as_ref(), row.element.as_ref());
    match &row.value {
        Some(value) => put_value(&mut object, value),
        None => {
            object.insert("withheld".to_owned(), true.into());
        }
    }
    put_expiry(&mut object, row.expires_at);
    object.insert("etag".to_owned(), row.etag.to_string().into());
    object.into()
}

/// How one item is printed.
struct ItemFormat<'a, T> {
    head: &'a [&'a str],
    show: &'a dyn Fn(&T) -> Vec<String>,
    object: &'a dyn Fn(&T) -> Json,
}

/// A page that [`list`] can print.
trait Listing: Paged {
    /// The fields to which the page's values were limited.
    fn projection(&self) -> Option<Vec<String>> {
        None
    }
}

impl Listing for Members {}

impl Listing for Keys {}

impl Listing for ProjectedPage {
    fn projection(&self) -> Option<Vec<String>> {
        self.projection.clone()
    }
}

/// Prints items as they arrive. A table and the single object of `-o json` are printed only after the last item.
async fn list<R: Listing, T>(
    work: &KvContext<'_>,
    mut pages: Pages<R>,
    limit: Option<usize>,
    take: impl Fn(R) -> (Vec<T>, Receipt),
    shape: ItemFormat<'_, T>,
) -> Result<Code, Failure> {
    let limit = limit.unwrap_or(usize::MAX);
    let (mut count, mut kept, mut rows) = (0, Vec::new(), Vec::new());
    let mut joined: Option<Receipt> = None;
    let mut projection = None;
    while count < limit
        && let Some(page) = pages.next().await
    {
        let page = page?;
        projection = page.projection().or(projection);
        let (mut items, page_receipt) = take(page);
        items.truncate(limit - count);
        count += items.len();
        match work.output.style {
            Style::Json => kept.extend(items.iter().map(shape.object)),
            Style::Jsonl => {
                for item in &items {
                    work.output.json(&(shape.object)(item))?;
                }
            }
            Style::Plain => {
                let lines: Vec<_> = items.iter().map(shape.show).collect();
                work.output.rows(shape.head, &lines)?;
            }
            // Buffer the rows, because the widths of a table's columns depend on all of them.
            Style::Table => rows.extend(items.iter().map(shape.show)),
        }
        joined = Some(match joined {
            Some(before) => before.join(page_receipt),
            None => page_receipt,
        });
    }
    match work.output.style {
        Style::Json => {
            let receipt = joined
                .as_ref()
                .map(|it| projected_receipt(it, projection.as_deref()));
            let whole = serde_json::json!({"rows": kept, "receipt": receipt});
            work.output.json(&whole)?;
        }
        Style::Table => work.output.rows(shape.head, &rows)?,
        _ => {}
    }
    if let Some(receipt) = &joined {
        work.output
            .explain_list(work.options.explain, receipt, projection.as_deref());
    }
    Ok(Code::Ok)
}
