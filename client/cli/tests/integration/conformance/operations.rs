//! Makes the conformance suite's calls through the SDK's public API, and converts the replies to JSON.

use std::rc::Rc;
use std::time::Duration;

use hansa_client::{
    Atomic, Bytes, Call, Change, ChangePage, Changes, Checked, Client, Consistency, Consumer,
    ConsumerSpec, Cursor, Delivery, Error, Etag, Expect, Failed, Field, Found, Key, KeyScope, Keys,
    Lock, Paged, ProjectedPage, ProjectedRow, Session, Value, Wish, Written,
};
use serde_json::{Value as Json, json};
use tokio::sync::Mutex;

use super::values::{Arguments, from_bytes};
use super::{indexes, keyspaces, transactions, workers};

/// The SDK object on which a step of a test case calls its operation.
#[derive(Clone)]
pub(super) enum Target {
    Client(Client),
    Session(Session),
    /// A stream and its last page. The page holds only the changes that no step has consumed yet.
    Stream(Rc<Mutex<(Changes, ChangePage)>>),
    /// A worker of a change stream consumer, and the changes that it has pulled last.
    Worker(Rc<Mutex<(Consumer, Vec<Delivery>)>>),
    /// `None` if the lock was not acquired or has been released.
    Lock(Rc<Mutex<Option<Lock>>>),
}

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) result: Json,
    /// The session, stream, worker or lock that the step created.
    pub(super) created: Option<Target>,
}

/// Calls a method that a client and a session have in common.
macro_rules! call {
    ($target:expr, $method:ident($($argument:expr),*)) => {
        match $target {
            Target::Client(client) => client.$method($($argument),*),
            Target::Session(session) => session.$method($($argument),*),
            _ => panic!("the operation needs a client or a session"),
        }
    };
}
pub(super) use call;

pub(super) async fn perform(
    operation: &str,
    target: &Target,
    mut arguments: Arguments,
) -> Result<Outcome, Error> {
    let arguments = &mut arguments;
    let result = match (operation, target) {
        ("session" | "resume" | "changes" | "watch" | "consumer", Target::Client(client)) => {
            return Ok(Outcome {
                result: Json::Null,
                created: Some(create(operation, client, arguments).await?),
            });
        }
        ("lock", Target::Client(client)) => {
            let lock = client.lock(arguments.text("keyspace"), key(arguments));
            let lock = lock.lease(arguments.milliseconds("lease_ms").unwrap());
            let lock = lock.owner(arguments.optional_text("owner").unwrap_or_default());
            let wait = arguments.milliseconds("wait_ms").unwrap();
            let lock = lock.acquire(wait).await?;
            return Ok(Outcome {
                result: json!({"acquired": lock.is_some()}),
                created: Some(Target::Lock(Rc::new(Mutex::new(lock)))),
            });
        }
        ("held", Target::Lock(lock)) => {
            let lock = lock.lock().await;
            let lock = lock.as_ref().unwrap();
            json!({"held": lock.is_held(), "fence": lock.fence()})
        }
        ("lost", Target::Lock(lock)) => {
            lock.lock().await.as_ref().unwrap().lost().await;
            Json::Null
        }
        ("release", Target::Lock(lock)) => {
            let lock = lock.lock().await.take().unwrap();
            lock.release().await?;
            Json::Null
        }
        ("end_block", Target::Lock(lock)) => {
            let lock = lock.lock().await.take().unwrap();
            lock.run(async {}).await?;
            Json::Null
        }
        ("page", _) => {
            let call = call!(target, query(arguments.text("keyspace"), key(arguments)));
            let token = arguments.optional_text("page_token").unwrap_or_default();
            let page = range(call, arguments)
                .page_token_text(&token)
                .projected()
                .await?;
            let rows: Vec<Json> = page.rows.iter().map(scanned).collect();
            json!({"rows": rows, "next": page.next_text()})
        }
        ("export", Target::Session(session)) => {
            let ahead = arguments.number("ahead").unwrap_or(0);
            let text = session.export_ahead(ahead).await;
            json!({"text": text})
        }
        ("token", Target::Session(session)) => {
            let token = session.token().await;
            json!({"token": from_bytes(&token), "text": session.token_text().await})
        }
        ("take", Target::Stream(stream)) => {
            let count = arguments.number("count").unwrap() as usize;
            let (stream, held) = &mut *stream.lock().await;
            while held.changes.len() < count {
                let page = stream.next().await.unwrap()?;
                held.changes.extend(page.changes);
                held.cursor = page.cursor;
            }
            let changes: Vec<Json> = held.changes.iter().map(change).collect();
            held.changes.clear();
            json!({"changes": changes, "cursor": held.cursor.to_string()})
        }
        ("create_consumer", Target::Client(client)) => {
            let spec = ConsumerSpec::new(arguments.text("keyspace"));
            let prefix = arguments.optional_bytes("key_prefix");
            let spec = set(spec, prefix, ConsumerSpec::key_prefix);
            let spec = set(spec, arguments.number("slices"), ConsumerSpec::slices);
            let spec = set(spec, arguments.number("tries"), ConsumerSpec::tries);
            let spec =
                spec.dead_letters(arguments.optional_text("dead_letters").unwrap_or_default());
            let name = arguments.text("name");
            client.create_consumer(&name, &spec).await?;
            Json::Null
        }
        ("delete_consumer", Target::Client(client)) => {
            client.delete_consumer(&arguments.text("name")).await?;
            Json::Null
        }
        ("consumers", Target::Client(client)) => {
            let consumers = client.consumers().await?;
            let names: Vec<String> = consumers.into_iter().map(|it| it.name).collect();
            json!({"names": names})
        }
        ("pull", Target::Worker(worker)) => {
            let (consumer, pulled) = &mut *worker.lock().await;
            let mut received = Vec::new();
            if let Some(wait) = arguments.milliseconds("wait_ms") {
                received = consumer.pull(100, wait).await?;
            } else {
                let count = arguments.number("count").unwrap_or(1) as usize;
                while received.len() < count {
                    received.extend(consumer.pull(100, Duration::from_secs(10)).await?);
                }
            }
            let one = |it: &Delivery| json!({"attempt": it.attempt, "alone": it.alone, "change": change(&it.change), "projection": it.projection});
            let deliveries: Vec<Json> = received.iter().map(one).collect();
            if !received.is_empty() {
                *pulled = received;
            }
            json!({"deliveries": deliveries})
        }
        ("extend", Target::Worker(worker)) => {
            let (consumer, pulled) = &*worker.lock().await;
            let handles = pulled.iter().map(|it| it.handle.clone()).collect();
            let time = arguments.milliseconds("timeout_ms").unwrap();
            let lost = consumer.extend(handles, time).await?;
            json!({"lost": lost.len()})
        }
        ("run", Target::Worker(worker)) => {
            let (consumer, _) = &mut *worker.lock().await;
            workers::run(consumer, arguments).await?
        }
        ("ack", Target::Worker(worker)) => {
            let (consumer, pulled) = &*worker.lock().await;
            let failed = |it: &Delivery| Failed {
                handle: it.handle.clone(),
                after: Some(Duration::from_millis(1)),
                why: String::new(),
            };
            let (done, failed) = match arguments.text("outcome").as_str() {
                "done" => (pulled.iter().map(|it| it.handle.clone()).collect(), vec![]),
                "failed" => (vec![], pulled.iter().map(failed).collect()),
                other => panic!("unknown outcome `{other}`"),
            };
            if let Some(delay) = arguments.milliseconds("delay_ms") {
                tokio::time::sleep(delay).await;
            }
            let lost = consumer.ack(done, failed).await?;
            json!({"lost": lost.len()})
        }
        ("get" | "get_unless" | "contains" | "batch_get" | "overlap", _) => {
            read(operation, target, arguments).await?
        }
        (
            "create_index" | "list_indexes" | "verify_index" | "drop_index",
            Target::Client(client),
        ) => indexes::manage(operation, client, arguments).await?,
        (
            "create_keyspaces" | "list_keyspaces" | "set_keyspace_ttl" | "drop_keyspaces"
            | "purge_keyspaces",
            Target::Client(client),
        ) => keyspaces::manage(operation, client, arguments).await?,
        ("scan" | "query" | "query_index" | "fields" | "members" | "partition_keys", _) => {
            list(operation, target, arguments).await?
        }
        ("transact", _) => transactions::transact(target, arguments).await?,
        ("transaction", _) => transactions::transaction(target, arguments).await?,
        ("touch", _) => {
            let (keyspace, key) = (arguments.text("keyspace"), key(arguments));
            let ttl = arguments.milliseconds("ttl_ms");
            let call = call!(target, touch(keyspace, key, ttl));
            let touched = options(call, arguments).await?;
            let expires = touched.expires_at.is_some();
            json!({"found": touched.found, "expires": expires, "receipt": touched.receipt})
        }
        ("clear", _) => {
            let (keyspace, key) = (arguments.text("keyspace"), arguments.bytes("key"));
            let call = call!(target, clear(keyspace, key));
            let call = set(call, arguments.optional_bytes("sort"), Call::sort);
            let cleared = options(call, arguments).await?;
            json!({"deleted": cleared.deleted, "receipt": cleared.receipt})
        }
        _ => {
            let call = options(write(operation, target, arguments), arguments);
            let call = set(call, arguments.milliseconds("ttl_ms"), Call::ttl);
            let call = match arguments.flag("keep_ttl") {
                true => call.keep_ttl(),
                false => call,
            };
            let context = arguments.optional_bytes("context").map(Etag);
            let fenced = set(call, context, Call::context).fenced().await?;
            let written = fenced.reply;
            json!({
                "etag": from_bytes(&written.etag.0),
                "total": written.total,
                "fence": fenced.fence,
                "receipt": written.receipt,
            })
        }
    };
    let created = None;
    Ok(Outcome { result, created })
}

async fn create(
    operation: &str,
    client: &Client,
    arguments: &mut Arguments,
) -> Result<Target, Error> {
    let mut stream = match operation {
        "session" => {
            if let Some(text) = arguments.optional_text("token_text") {
                return client.session_from_text(&text).map(Target::Session);
            }
            let token = arguments.optional_bytes("token").unwrap_or_default();
            return client.session_from(token).map(Target::Session);
        }
        "resume" => return client.resume(&arguments.text("text")).map(Target::Session),
        "consumer" => {
            let consumer = client.consumer(arguments.text("keyspace"), arguments.text("name"));
            let consumer = set(consumer, fields(arguments), |it, names| it.fields(names));
            let timeout = arguments.milliseconds("ack_timeout_ms");
            let consumer = set(consumer, timeout, Consumer::answer_within);
            return Ok(Target::Worker(Rc::new(Mutex::new((consumer, Vec::new())))));
        }
        "watch" => client.watch(arguments.text("keyspace")),
        _ => client.changes(arguments.text("keyspace")),
    };
    stream = set(stream, scope(arguments), Changes::key);
    let prefix = arguments.optional_bytes("key_prefix");
    stream = set(stream, prefix, Changes::key_prefix);
    stream = set(stream, fields(arguments), |it, names| it.fields(names));
    if let Some(cursor) = arguments.optional_text("cursor") {
        stream = stream.from(Cursor::new(cursor));
    }
    if arguments.flag("keys_only") {
        stream = stream.keys_only();
    }
    stream = match arguments.optional_text("level").as_deref() {
        None | Some("eventual") => stream,
        Some("stable") => stream.stable(),
        Some("strong") => stream.strong(),
        Some(other) => panic!("unknown stream level `{other}`"),
    };
    let first = stream.next().await.unwrap()?;
    Ok(Target::Stream(Rc::new(Mutex::new((stream, first)))))
}

async fn read(operation: &str, target: &Target, arguments: &mut Arguments) -> Result<Json, Error> {
    let keyspace = arguments.text("keyspace");
    Ok(match operation {
        "get" => {
            let call = call!(target, get(keyspace, key(arguments)));
            let projected = options(call, arguments).fenced().projected().await?;
            let (got, projection) = (projected.reply, json!({"projection": projected.projection}));
            let receipt = json!({"receipt": join(json!(got.reply.receipt), projection)});
            join(found(&got.reply.found, got.fence), receipt)
        }
        "get_unless" => {
            let known = Etag(arguments.bytes("etag"));
            let call = call!(target, get_unless(keyspace, key(arguments), &known));
            match options(call, arguments).await? {
                Checked::Unchanged(_) => json!({"unchanged": true}),
                Checked::Got(got) => join(found(&got.found, None), json!({"unchanged": false})),
            }
        }
        "contains" => {
            let element = arguments.bytes("element");
            let call = call!(target, contains(keyspace, key(arguments), element));
            let contained = options(call, arguments).await?;
            json!({"member": contained.member, "receipt": contained.receipt})
        }
        "batch_get" => {
            let keys: Vec<Key> = arguments.list("keys").iter_mut().map(key).collect();
            let call = call!(target, batch_get(keyspace, keys));
            let batch = options(call, arguments).fenced().await?;
            let rows = batch.reply.rows.iter().zip(batch.fence);
            let rows: Vec<Json> = rows.map(|(row, fence)| found(row, fence)).collect();
            json!({"rows": rows, "receipt": batch.reply.receipt})
        }
        _ => {
            let (one, other) = (arguments.bytes("key"), arguments.bytes("other_key"));
            let at_least = arguments.number("at_least").unwrap();
            let call = call!(target, overlap(keyspace, one, other, at_least));
            let overlap = options(call, arguments).await?;
            json!({"common": overlap.common})
        }
    })
}

async fn list(operation: &str, target: &Target, arguments: &mut Arguments) -> Result<Json, Error> {
    let keyspace = arguments.text("keyspace");
    let counts = arguments.flag("count");
    let call = match operation {
        "members" => {
            let call = range(call!(target, members(keyspace, key(arguments))), arguments);
            if counts {
                let counted = call.count().await?;
                return Ok(json!({"count": counted.count}));
            }
            let elements = collect(call, |it| it.elements.iter().map(from_bytes).collect()).await?;
            return Ok(json!({"elements": elements}));
        }
        "fields" => call!(target, fields(keyspace, key(arguments))),
        "query_index" => call!(target, query_index(keyspace, indexes::query(arguments))),
        "query" => call!(target, query(keyspace, scope(arguments).unwrap())),
        _ => match scope(arguments) {
            Some(rows) => call!(target, scan_key(keyspace, rows)),
            None => match arguments.optional_bytes("key_prefix") {
                Some(prefix) => call!(target, scan_prefix(keyspace, prefix)),
                None => call!(target, scan(keyspace)),
            },
        },
    };
    let mut call = range(call, arguments);
    if let Some(mut after) = arguments.take("start_after").map(Arguments::of) {
        call = call.start_after(key(&mut after));
    }
    let projected = |page: ProjectedPage| -> Vec<Json> { page.rows.iter().map(scanned).collect() };
    if let Some(slices) = arguments.number("slices") {
        let (one, mut rows) = (arguments.number("slice"), Vec::new());
        for slice in one.map_or(0..slices, |it| it..it + 1) {
            rows.extend(collect(call.clone().slice(slice, slices).projected(), projected).await?);
        }
        return Ok(json!({"rows": rows}));
    }
    if counts {
        let counted = call.count().await?;
        return Ok(json!({"count": counted.count}));
    }
    if operation == "partition_keys" {
        let keys = |page: Keys| {
            let rows = page.rows.iter();
            rows.map(|it| from_bytes(&it.key.partition)).collect()
        };
        let keys = collect(call.partition_keys(), keys).await?;
        return Ok(json!({"keys": keys}));
    }
    let rows = if arguments.flag("keys_only") {
        let rows = |page: Keys| {
            let rows = page.rows.iter();
            rows.map(|it| row(&it.key, it.element.as_ref(), it.field.as_ref(), None))
                .collect()
        };
        collect(call.keys_only(), rows).await?
    } else {
        collect(call.projected(), projected).await?
    };
    Ok(json!({"rows": rows}))
}

async fn collect<R: Paged>(
    call: Call<R>,
    items: impl Fn(R) -> Vec<Json>,
) -> Result<Vec<Json>, Error> {
    let (mut pages, mut all) = (call.pages(), Vec::new());
    while let Some(page) = pages.next().await {
        all.extend(items(page?));
    }
    Ok(all)
}

fn write(operation: &str, target: &Target, arguments: &mut Arguments) -> Call<Written> {
    let (keyspace, key) = (arguments.text("keyspace"), key(arguments));
    match operation {
        "put" => call!(target, put(keyspace, key, arguments.bytes("value"))),
        "delete" => call!(target, delete(keyspace, key)),
        "increment" => {
            let by = arguments.integer("by").unwrap();
            call!(target, increment(keyspace, key, by))
        }
        "add" => call!(target, add(keyspace, key, arguments.bytes("element"))),
        "remove" => call!(target, remove(keyspace, key, arguments.bytes("element"))),
        "turn" => call!(target, turn(keyspace, key, arguments.flag("enabled"))),
        "cas" => {
            let expect = if arguments.flag("if_absent") {
                Expect::Absent
            } else if let Some(etag) = arguments.optional_bytes("if_etag") {
                Expect::Etag(Etag(etag))
            } else {
                Expect::Value(arguments.bytes("if_value"))
            };
            let value = arguments.optional_bytes("value");
            call!(target, cas(keyspace, key, expect, value))
        }
        "atomic" => call!(target, atomic(keyspace, atomic(&key, arguments))),
        _ => panic!("unknown operation `{operation}`"),
    }
}

fn atomic(key: &Key, arguments: &mut Arguments) -> Atomic {
    let mut atomic = Atomic::of(&key.partition);
    for mut it in arguments.list("changes") {
        let sort = it.bytes("sort");
        atomic = if let Some(value) = it.optional_bytes("put") {
            atomic.put(sort, value)
        } else if let Some(by) = it.integer("increment") {
            atomic.increment(sort, by)
        } else if let Some(element) = it.optional_bytes("add") {
            atomic.add(sort, element)
        } else if it.flag("delete") {
            atomic.delete(sort)
        } else {
            atomic.remove(sort, it.bytes("remove"))
        };
    }
    for mut it in arguments.list("conditions") {
        let sort = it.bytes("sort");
        atomic = if it.flag("absent") {
            atomic.if_absent(sort)
        } else {
            atomic.if_value(sort, it.bytes("value"))
        };
    }
    let etag = arguments.optional_bytes("if_etag").map(Etag);
    set(atomic, etag, Atomic::if_etag)
}

/// Applies a builder method if its argument is present.
pub(super) fn set<B, T>(builder: B, value: Option<T>, method: impl FnOnce(B, T) -> B) -> B {
    match value {
        Some(value) => method(builder, value),
        None => builder,
    }
}

pub(super) fn key(arguments: &mut Arguments) -> Key {
    Key {
        partition: arguments.bytes("key"),
        sort: arguments.optional_bytes("sort").unwrap_or_default(),
    }
}

/// Takes `key` and `sort_prefix`, if there is a key.
fn scope(arguments: &mut Arguments) -> Option<KeyScope> {
    let key = arguments.optional_bytes("key")?;
    Some(match arguments.optional_bytes("sort_prefix") {
        Some(prefix) => KeyScope::from((key, prefix)),
        None => KeyScope::from(key),
    })
}

fn level(arguments: &mut Arguments) -> Option<Consistency> {
    Some(match arguments.optional_text("level")?.as_str() {
        "bounded" => Consistency::Bounded(arguments.milliseconds("max_staleness_ms").unwrap()),
        name => name.parse().unwrap(),
    })
}

pub(super) fn field(arguments: &mut Arguments) -> Option<Field> {
    let mut field = Arguments::of(arguments.take("field")?);
    let name = field.bytes("name");
    Some(match field.text("type").as_str() {
        "register" => Field::Register(name),
        "counter" => Field::Counter(name),
        "set" => Field::Set(name),
        "flag" => Field::Flag(name),
        other => panic!("unknown field type `{other}`"),
    })
}

fn fields(arguments: &mut Arguments) -> Option<Vec<String>> {
    Some(serde_json::from_value(arguments.take("fields")?).unwrap())
}

/// Sets the options that all calls have.
fn options<R>(call: Call<R>, arguments: &mut Arguments) -> Call<R> {
    let wish = |mut it: Arguments| {
        let wish = Wish::new(level(&mut it).unwrap());
        set(wish, it.milliseconds("within_ms"), Wish::within)
    };
    let call = call.wishes(arguments.list("wishes").into_iter().map(wish));
    let call = call.ack_regions(arguments.number("ack_regions").unwrap_or(0) as u8);
    let call = set(call, level(arguments), Call::level);
    let call = set(call, fields(arguments), |it, names| it.fields(names));
    set(call, field(arguments), Call::field)
}

/// Sets the options of a scan or a set listing.
fn range<R: Paged>(call: Call<R>, arguments: &mut Arguments) -> Call<R> {
    let mut call = options(call, arguments);
    call = set(call, arguments.number("page_size"), Call::page_size);
    call = set(call, arguments.optional_bytes("gte"), Call::gte);
    call = set(call, arguments.optional_bytes("gt"), Call::gt);
    call = set(call, arguments.optional_bytes("lte"), Call::lte);
    call = set(call, arguments.optional_bytes("lt"), Call::lt);
    call = set(call, arguments.number("limit").map(u64::from), Call::limit);
    if arguments.flag("descending") {
        call = call.descending();
    }
    call
}

/// Returns an object with the fields of both objects.
fn join(mut one: Json, other: Json) -> Json {
    let more = Arguments::of(other).rest();
    one.as_object_mut().unwrap().extend(more);
    one
}

fn content(value: Option<&Value>) -> Json {
    let (bytes, total, siblings) = match value {
        Some(Value::Bytes(bytes)) => (Some(from_bytes(bytes)), None, Vec::new()),
        Some(Value::Total(total)) => (None, Some(*total), Vec::new()),
        Some(Value::Siblings(values)) => (None, None, values.iter().map(from_bytes).collect()),
        Some(Value::Member) | None => (None, None, Vec::new()),
    };
    json!({"value": bytes, "total": total, "siblings": siblings})
}

pub(super) fn found(found: &Found, fence: Option<u64>) -> Json {
    let about = json!({
        "found": found.value.is_some(),
        "etag": from_bytes(&found.etag.0),
        "expires": found.expires_at.is_some(),
        "fence": fence,
    });
    join(about, content(found.value.as_ref()))
}

fn row(key: &Key, element: Option<&Bytes>, field: Option<&Field>, value: Option<&Value>) -> Json {
    let field = field.map(Field::parts);
    let field = field.map(|(kind, name)| json!({"type": kind, "name": from_bytes(name)}));
    let position = json!({
        "key": from_bytes(&key.partition),
        "sort": from_bytes(&key.sort),
        "element": element.map(from_bytes),
        "field": field,
    });
    join(position, content(value))
}

fn scanned(it: &ProjectedRow) -> Json {
    let (element, field) = (it.element.as_ref(), it.field.as_ref());
    let about = json!({"expires": it.expires_at.is_some(), "withheld": it.value.is_none()});
    join(row(&it.key, element, field, it.value.as_ref()), about)
}

fn change(it: &Change) -> Json {
    let (element, field) = (it.element.as_ref(), it.field.as_ref());
    let about = json!({
        "kind": it.kind.name(),
        "current": it.current,
        "region": it.region,
        "withheld": it.withheld,
        "transaction_id": it.transaction_id,
    });
    join(row(&it.key, element, field, it.value.as_ref()), about)
}

pub(super) fn error(error: &Error) -> Json {
    json!({
        "reason": error.reason(),
        "applied": error.applied().name(),
        "call": error.call(),
        "keyspace": error.keyspace(),
        "etag": error.etag().map(|it| from_bytes(&it.0)),
        "current": error.current().map(|it| found(it, error.current_fence())),
        "failed_items": error.failed_items().iter().map(transactions::failed_item).collect::<Json>(),
    })
}
