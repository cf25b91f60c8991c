//! A DynamoDB server with one table, which uses every freedom that AWS documents: it throttles, leaves items unprocessed, returns empty
//! pages, and lists children before their parents. It needs no socket, so the tests can run in paused time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use hyper::StatusCode;
use object_store::StaticCredentialProvider;
use object_store::aws::AwsCredential;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use serde_json::{Value as Json, json};

use crate::clock::now_ms;
use crate::health::{Dependency, Health};
use crate::lock::lock;
use crate::mirror::api::Api;
use crate::mirror::table::list;

pub(super) const URL: &str = "http://127.0.0.1/Orders";

/// The entries of a page or batch that the server processes.
const AT_ONCE: usize = 3;

/// The empty pages before each page with records.
const EMPTY_PAGES: u64 = 5;

#[derive(Debug, Default)]
struct Shard {
    parent: Option<usize>,
    /// The index of a record is its sequence number.
    records: Vec<Json>,
    /// The number of trimmed records.
    trimmed: usize,
    is_closed: bool,
    was_read_to_end: bool,
}

#[derive(Debug, Default)]
pub(super) struct Data {
    pub(super) id: String,
    /// The attribute `v` of each key `k`.
    pub(super) items: BTreeMap<String, Json>,
    pub(super) view: String,
    /// Distinguishes the server's URL.
    pub(super) host: u8,
    pub(super) is_missing: bool,
    pub(super) stream_label: u64,
    pub(super) is_disabled: bool,
    pub(super) is_down: bool,
    /// Whether only `BatchGetItem` fails, so that an outage begins in the middle of a round.
    pub(super) are_gets_down: bool,
    /// Iterators of earlier epochs have expired.
    pub(super) epoch: u64,
    /// The keys that scans have returned.
    pub(super) scanned: usize,
    shards: Vec<Shard>,
    requests: u64,
}

fn key(name: &str) -> Json {
    json!({"k": {"S": name}})
}

fn name(item: &Json) -> &str {
    item["k"]["S"].as_str().unwrap()
}

fn number(json: &Json) -> usize {
    json.as_str().unwrap().parse().unwrap()
}

impl Data {
    pub(super) fn put(&mut self, name: &str, value: u64) {
        self.write(name, Some(json!({"N": value.to_string()})));
    }

    pub(super) fn write(&mut self, name: &str, value: Option<Json>) {
        let mut change = json!({"Keys": key(name), "ApproximateCreationDateTime": now_ms() / 1000});
        if self.view.contains("OLD") {
            change["OldImage"] = json!(self.item(name, false));
        }
        match value {
            Some(value) => self.items.insert(name.to_owned(), value),
            None => self.items.remove(name),
        };
        if self.view.contains("NEW") {
            change["NewImage"] = json!(self.item(name, false));
        }
        let records = &mut self.shards.last_mut().unwrap().records;
        change["SequenceNumber"] = records.len().to_string().into();
        records.push(json!({"dynamodb": change}));
    }

    pub(super) fn expire(&mut self, name: &str) {
        self.write(name, None);
        let record = self.shards.last_mut().unwrap().records.last_mut().unwrap();
        record["userIdentity"] =
            json!({"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"});
    }

    pub(super) fn close_shard(&mut self) {
        self.shards.last_mut().unwrap().is_closed = true;
    }

    pub(super) fn start_child(&mut self) {
        self.close_shard();
        let parent = Some(self.shards.len() - 1);
        self.shards.push(Shard {
            parent,
            ..Shard::default()
        });
    }

    pub(super) fn trim(&mut self) {
        for shard in &mut self.shards {
            shard.trimmed = shard.records.len();
        }
    }

    /// Sets the items back without records, and gives the table a new ID. No earlier position in the stream remains valid.
    pub(super) fn restore(&mut self, items: BTreeMap<String, Json>) {
        self.put("lost", 1);
        self.trim();
        self.items = items;
        self.id.push_str(" restored");
    }

    fn item(&self, name: &str, is_key_only: bool) -> Option<Json> {
        let (value, mut item) = (self.items.get(name)?, key(name));
        if !is_key_only {
            item["v"] = value.clone();
        }
        Some(item)
    }

    fn iterator(&self, shard: usize, at: usize, empty_pages: u64) -> String {
        json!([self.epoch, shard, at, empty_pages]).to_string()
    }

    fn handle(&mut self, operation: &str, request: &Json) -> Result<Json, &'static str> {
        self.requests += 1;
        if self.is_down || (self.are_gets_down && operation == "BatchGetItem") {
            return Err("InternalServerError");
        } else if self.is_missing {
            return Err("ResourceNotFoundException");
        } else if self.requests.is_multiple_of(7) {
            return Err("ProvisionedThroughputExceededException");
        }
        Ok(match operation {
            "DescribeTable" => json!({"Table": {
                "TableName": "Orders",
                "TableId": self.id,
                "KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}],
                "AttributeDefinitions": [{"AttributeName": "k", "AttributeType": "S"}],
                "StreamSpecification": {"StreamEnabled": !self.is_disabled, "StreamViewType": self.view},
                "LatestStreamArn": format!("table/Orders/stream/{}", self.stream_label),
            }}),
            "DescribeTimeToLive" => {
                json!({"TimeToLiveDescription": {"TimeToLiveStatus": "ENABLED", "AttributeName": "v"}})
            }
            "Scan" => self.scan(request),
            "BatchGetItem" => self.batch_get(&request["RequestItems"]["Orders"]),
            "BatchWriteItem" => self.batch_write(list(&request["RequestItems"]["Orders"]))?,
            "DescribeStream" => self.describe_stream(request),
            "GetShardIterator" => self.shard_iterator(request)?,
            "GetRecords" => self.records(request)?,
            _ => return Err("UnknownOperationException"),
        })
    }

    fn scan(&mut self, request: &Json) -> Json {
        assert_eq!(request["ConsistentRead"], true);
        let [segment, count] = ["Segment", "TotalSegments"].map(|it| request[it].as_u64().unwrap());
        let after = request["ExclusiveStartKey"]["k"]["S"].as_str();
        let is_key_only = request["ProjectionExpression"].is_string();
        let mut items = Vec::new();
        for name in self.items.keys() {
            let is_in_segment = name.bytes().map(u64::from).sum::<u64>() % count == segment;
            if is_in_segment && Some(name.as_str()) > after && items.len() < AT_ONCE {
                items.extend(self.item(name, is_key_only));
            }
        }
        self.scanned += items.len();
        let last = items.last().map(|it| key(name(it)));
        json!({"Items": items, "LastEvaluatedKey": last})
    }

    fn batch_get(&self, request: &Json) -> Json {
        assert_eq!(request["ConsistentRead"], true);
        let keys = list(&request["Keys"]);
        assert!((1..=100).contains(&keys.len()));
        assert!((0..keys.len()).all(|at| !keys[..at].contains(&keys[at])));
        let (now, later) = keys.split_at(keys.len().min(AT_ONCE));
        let is_key_only = request["ProjectionExpression"].is_string();
        let items: Vec<Json> = now
            .iter()
            .filter_map(|it| self.item(name(it), is_key_only))
            .collect();
        json!({"Responses": {"Orders": items}, "UnprocessedKeys": {"Orders": {"Keys": later}}})
    }

    fn batch_write(&mut self, writes: &[Json]) -> Result<Json, &'static str> {
        assert!((1..=25).contains(&writes.len()));
        if writes
            .iter()
            .any(|it| it["PutRequest"]["Item"]["v"]["S"] == "invalid")
        {
            return Err("ValidationException");
        }
        let (now, later) = writes.split_at(writes.len().min(AT_ONCE));
        for write in now {
            match write["PutRequest"].get("Item") {
                Some(item) => self.write(name(item), Some(item["v"].clone())),
                None => self.write(name(&write["DeleteRequest"]["Key"]), None),
            }
        }
        Ok(json!({"UnprocessedItems": {"Orders": later}}))
    }

    /// Lists one shard in each page, starting with the newest. A child's ID also sorts before that of its parent.
    fn describe_stream(&self, request: &Json) -> Json {
        let at = request
            .get("ExclusiveStartShardId")
            .map_or(self.shards.len(), shard_index)
            - 1;
        let shard = &self.shards[at];
        let status = if self.is_disabled {
            "DISABLED"
        } else {
            "ENABLED"
        };
        let created = now_ms() / 1000 - 7 * 86_400;
        json!({"StreamDescription": {
            "StreamStatus": status,
            "CreationRequestDateTime": created,
            "LastEvaluatedShardId": (at > 0).then(|| shard_id(at)),
            "Shards": [{
                "ShardId": shard_id(at),
                "ParentShardId": shard.parent.map(shard_id),
                "SequenceNumberRange": {"EndingSequenceNumber": shard.is_closed.then_some("999")},
            }],
        }})
    }

    fn shard_iterator(&self, request: &Json) -> Result<Json, &'static str> {
        let index = shard_index(&request["ShardId"]);
        let shard = &self.shards[index];
        let at = match request["ShardIteratorType"].as_str().unwrap() {
            "LATEST" => shard.records.len(),
            "TRIM_HORIZON" => {
                assert!(
                    shard
                        .parent
                        .is_none_or(|it| self.shards[it].was_read_to_end)
                );
                shard.trimmed
            }
            _ => number(&request["SequenceNumber"]) + 1,
        };
        if at < shard.trimmed {
            return Err("TrimmedDataAccessException");
        }
        Ok(json!({"ShardIterator": self.iterator(index, at, 0)}))
    }

    fn records(&mut self, request: &Json) -> Result<Json, &'static str> {
        let iterator = request["ShardIterator"].as_str().unwrap();
        let (epoch, index, at, empty_pages): (u64, usize, usize, u64) =
            serde_json::from_str(iterator).unwrap();
        let shard = &self.shards[index];
        if epoch < self.epoch {
            return Err("ExpiredIteratorException");
        } else if at < shard.trimmed {
            return Err("TrimmedDataAccessException");
        } else if empty_pages < EMPTY_PAGES {
            let next = self.iterator(index, at, empty_pages + 1);
            return Ok(json!({"Records": [], "NextShardIterator": next}));
        }
        let end = shard.records.len().min(at + AT_ONCE);
        let is_last = shard.is_closed && end == shard.records.len();
        let next = (!is_last).then(|| self.iterator(index, end, 0));
        let records = shard.records[at..end].to_vec();
        self.shards[index].was_read_to_end |= is_last;
        Ok(json!({"Records": records, "NextShardIterator": next}))
    }
}

fn shard_id(index: usize) -> String {
    (999 - index).to_string()
}

fn shard_index(id: &Json) -> usize {
    999 - number(id)
}

#[derive(Clone, Debug)]
pub(super) struct Server(Arc<Mutex<Data>>);

impl Server {
    /// A table with the keys `0` to `count - 1`.
    pub(super) fn new(id: &str, count: u64) -> Server {
        let mut data = Data {
            id: id.to_owned(),
            view: "KEYS_ONLY".to_owned(),
            shards: vec![Shard::default()],
            ..Data::default()
        };
        for number in 0..count {
            data.put(&number.to_string(), number);
        }
        Server(Arc::new(Mutex::new(data)))
    }

    pub(super) fn data(&self) -> MutexGuard<'_, Data> {
        lock(&self.0)
    }

    pub(super) fn items(&self) -> BTreeMap<String, Json> {
        self.data().items.clone()
    }

    pub(super) fn api(&self, health: &Arc<Health>, side: Dependency) -> Api {
        let credentials = Arc::new(StaticCredentialProvider::new(AwsCredential {
            key_id: "dummy".to_owned(),
            secret_key: "dummy".to_owned(),
            token: None,
        }));
        let (region, http) = ("us-east-1".to_owned(), HttpClient::new(self.clone()));
        let url = format!("http://127.0.0.{}/Orders", self.data().host + 1);
        Api::new(
            url.parse().unwrap(),
            region,
            credentials,
            http,
            health,
            side,
        )
    }
}

#[async_trait]
impl HttpService for Server {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let target = request.headers()["x-amz-target"].to_str().unwrap();
        let (_, operation) = target.split_once('.').unwrap();
        let body: Json = serde_json::from_slice(request.body().as_bytes().unwrap()).unwrap();
        let outcome = self.data().handle(operation, &body);
        let (status, json) = match outcome {
            Ok(json) => (StatusCode::OK, json),
            Err("InternalServerError") => (StatusCode::INTERNAL_SERVER_ERROR, Json::Null),
            Err(kind) => (
                StatusCode::BAD_REQUEST,
                json!({"__type": format!("com.amazonaws.dynamodb.v20120810#{kind}"), "message": "scripted"}),
            ),
        };
        let mut response = HttpResponse::new(json.to_string().into());
        *response.status_mut() = status;
        Ok(response)
    }
}
