//! The text commands with which scripts and tests control the test cluster. The commands that change the cluster's configuration are in
//! `configure.rs`, those for transactions in `transactions.rs`, those for indexes in `indexes.rs` and `barriers.rs`, and those for batch
//! sizes and background tasks in `steps.rs`.
//!
//! ```text
//! cluster nodes=3                          starts a new cluster with three nodes per region (a1 .. c3); the default is one
//! cluster regions=5                        starts a new cluster with five regions (a .. e); the default is three
//! cluster quorum=region                    every keyspace of registers is regional, so its level `strong` means `regional`
//! cluster homes=2                          only the first two regions hold `registers`
//! cluster keep=4                           logs retain four entries for replicas that lack them; rows are copied one by one
//! cluster keep=4 page=90                   the same, but rows are copied in pages of about 90 bytes
//! cluster bytes=900 age=1m                 the size limit and age limit of the logs
//! cluster deleted=1s                       the age at which tombstones are collected
//! cluster ttl=10s                          the time to live of `counters`, `sets` and `maps`
//! cluster history=60m history_bytes=400    the age limit and size limit of the change history
//! NODE get|delete|touch KEY                sends a request; also: put KEY VALUE, cas KEY EXPECT VALUE (`-` deletes),
//!                                          incr KEY N, add|remove|contains KEY ELEMENT
//!                                          KEY is KEYSPACE/PARTITION or KEYSPACE/PARTITION@SORT
//!                                          KEYSPACE.SHARD puts the row into that shard, after `found .. shards=N`
//! NODE rows|members|query|clear ...        see `ranges.rs`
//! NODE atomic KEY : put KEY VALUE : ...    an atomic write: the partition key, then the changes
//! NODE batch : put KEY VALUE : ...         puts that share a log entry, in key order; their sessions count up from that of `id`
//! NODE alter KEY : if SORT VALUE : put SORT VALUE : ...
//!                                          changes a bundle (one key's registers); also: absent SORT, delete SORT, version NAME
//!      level=LEVEL                         the default is eventual
//!      session=S                           sends the token of session S, and updates it from the reply
//!      id=SESSION.SEQ                      the request ID; SESSION.SEQ+TIME issues it that long after the newest timestamp seen
//!      retry=NODE                          marks a retry of a request first sent to NODE; NODE:LEVEL if that had another level
//!      ack=K within=TIME                   waits until K other regions have stored the write; the timeout, by default 5 s
//!      ttl=TIME                            the time to live; a read prints `ends` after a value that will expire
//!      keep_ttl=yes                        the write keeps the expiry of the value that it replaces
//!      etag=NAME                           saves the reply's etag, for `cas KEY etag:NAME VALUE`
//!      field=TYPE:NAME                     the field of a map; a flag has `on KEY` and `off KEY`
//!      seen=NAME                           put and delete replace the siblings returned by the read with that etag
//!      catalog=N                           the configuration version under which the write was planned, by default the node's
//!      &LABEL                              does not wait; the outcome is printed when it arrives
//! save NODE KEY                            saves the row like a backup, which survives `cluster`; sets: KEY ELEMENT
//! NODE merge                               merges the saved row; with of=NAME, as a row from the cluster of that name
//! compare_etags NAME NAME                  prints `same` or `different`, or `empty` if the second etag is empty
//! merge_token SESSION OTHER                merges the token of OTHER into that of SESSION
//! widen_token SESSION                      makes the token cover all nodes of its regions, like a token from before stored format 5
//! receipts on|off                          whether outcomes end with their receipt and latency; the default is `on`
//! tick TIME                                advances time
//! cut A>B, cut A-B                         silently drops messages, in one direction or both
//! down A-B, isolate NODE, heal             breaks connections and notifies both ends; restores all links
//! hold KINDS A>B                           holds messages back from now on; `*` is any node, and `any` is any kind
//! held, deliver, drop KINDS A>B            lists the held messages; delivers them now; drops them
//! repeat KINDS A>B                         delivers held messages now, and keeps a copy held
//! unhold KINDS A>B                         removes that one hold, and delivers its messages
//! release                                  removes all holds, and delivers the held messages
//! freeze NODE, sync NODE                   suspends the disk's syncs; resumes them
//! fill NODE, free NODE                     tells the node that its disk is nearly full; that it has space again
//! crash NODE, start NODE                   ends the process, which loses unsynced writes; starts it again
//! destroy NODE                             destroys the stopped node's disk
//! wipe NODE                                like `destroy`, but the node does not know that it had a disk before
//! discard NODE KEY, discard_log NODE KEY   the stopped node discards the key's damaged shard, or only the shard's logs
//! copy NODE, rewind NODE                   copies the disk; restores the store from the copy
//! restore NODE                             like `rewind`, but also restores the start number, which increases with each restart
//! clock, leap, confirm, time               see `clocks.rs`
//! evict NODE REGION                        asks a node to evict another region, so that tombstones are collected without it
//! epoch NODE KEY N                         sets the node's epoch (the version of the set of voters) for the key's shard to N
//! lose NODE KEY, damage NODE KEY           silently removes the row from the disk; makes it unreadable
//! revert NODE KEY                          resets the row to its version in the copy of the disk
//! repair NODE, compare NODE                compares all rows with every peer and repairs them; only compares them
//! repairs NODE                             prints the results of the comparisons for each peer
//! show NODE KEY                            prints the row as the node stores it; sets: KEY ELEMENT
//! changes, replay, damage_entry            see `readers.rs`
//! format1, rosters                         see `migration.rs`
//! conflicts NODE                           prints the node's conflict log
//! logs NODE KEYSPACE                       prints how many logs of each writer the node knows
//! stored NODE                              prints the bytes of the node's log entries, and of its other records
//! status NODE                              prints the node's state
//! digests                                  prints whether all nodes store the same rows
//! notes NAME..                             prints how often each named internal event occurred since the last `notes`
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode;
use hansa_consistency::conflict::Conflict;
use hansa_consistency::effect::Note;
use hansa_consistency::event::Event;
use hansa_consistency::index::IndexPage;
use hansa_consistency::key::{ClusterId, KeyError, NodeId, OpId, Row, ShardId};
use hansa_consistency::layout;
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Reader};
use hansa_consistency::record::{Record, RequestId};
use hansa_consistency::register::Alteration;
use hansa_consistency::replica::{Discard, Obstacle, PairProgress, Retention, digest};
use hansa_consistency::request::{Answer, Command, Level, Reason, Refusal, Reply, Request};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_consistency::transaction::{Call, Item};
use hansa_consistency::value::{Seen, State};
use hansa_consistency::version::{Origin, ShardEpoch};

use super::cluster::{Cluster, Outcome};
use super::readers::{self, Readers};
use super::words::{self, ClusterSize, Words};
use super::{barriers, clocks, indexes, ranges, render, steps, transactions};

/// The timeout of a request without the option `within`.
const DEFAULT_WITHIN: Duration = Duration::from_secs(5);

/// A request whose outcome was not shown yet.
struct Open {
    asked_at: Duration,
    level: Level,
    deadline: Duration,
    label: Option<String>,
    session: Option<String>,
    etag: Option<String>,
    /// The name under which a page's end is saved. It is empty if the command has no `cursor` option.
    cursor: String,
    is_touch: bool,
}

impl Open {
    fn new(words: &Words<'_>, asked_at: Duration, level: Level, deadline: Duration) -> Open {
        let mut labels = words.from(1).iter().filter_map(|it| it.strip_prefix('&'));
        Open {
            is_touch: words.from(1).first() == Some(&"touch"),
            asked_at,
            level,
            deadline,
            label: labels.next().map(str::to_owned),
            session: words.named("session").map(str::to_owned),
            etag: words.named("etag").map(str::to_owned),
            cursor: words.named("cursor").unwrap_or_default().to_owned(),
        }
    }
}

/// A cluster, and the state that a script keeps between commands.
pub(crate) struct Play {
    pub(crate) cluster: Cluster,
    size: ClusterSize,
    rules: Rules,
    open: BTreeMap<OpId, Open>,
    sessions: BTreeMap<String, Context>,
    etags: BTreeMap<String, Bytes>,
    /// The position of each listing's next page, or `None` after its last page.
    cursors: BTreeMap<String, Option<Bytes>>,
    requests: BTreeMap<String, RequestId>,
    readers: Readers,
    /// The row saved by the `save` command.
    saved: Option<(Row, State)>,
    /// The newest server clock value any reply carried.
    last_hlc: Hlc,
    shows_receipts: bool,
}

impl Play {
    /// A cluster of three regions with one node each.
    pub(crate) fn new() -> Play {
        Play::with_rules(Rules::default())
    }

    /// Like `new`, with rules that can enable a mutant.
    pub(crate) fn with_rules(rules: Rules) -> Play {
        Play::of(
            ClusterSize {
                regions: 3,
                per_region: 1,
            },
            rules,
        )
    }

    fn of(size: ClusterSize, rules: Rules) -> Play {
        Play {
            cluster: Cluster::with_rules(rules, size.regions, size.per_region),
            size,
            rules,
            open: BTreeMap::new(),
            sessions: BTreeMap::new(),
            etags: BTreeMap::new(),
            cursors: BTreeMap::new(),
            requests: BTreeMap::new(),
            readers: Readers::new(),
            saved: None,
            last_hlc: Hlc::ZERO,
            shows_receipts: true,
        }
    }

    /// Runs one command, and returns its output.
    ///
    /// # Panics
    /// If the line is not a valid command, so that a misspelled script fails.
    pub(crate) fn run(&mut self, line: &str) -> String {
        let words = Words::new(line);
        let mut shown = match words.at(0) {
            "cluster" => self.start_over(&words),
            "propose" | "levels" | "configurations" | "found" | "move" | "join" | "stages"
            | "absences" | "until" => super::configure::run(&mut self.cluster, self.size, &words),
            "format1" | "rosters" => super::migration::run(&mut self.cluster, self.size, &words),
            "tick" => self.tick(words::duration(words.at(1))),
            "cut" | "down" | "isolate" | "heal" => self.connect(&words),
            "hold" | "unhold" | "held" | "deliver" | "drop" | "repeat" | "release" => {
                self.mail(&words)
            }
            "freeze" | "sync" | "fill" | "free" | "crash" | "start" | "destroy" | "wipe"
            | "copy" | "rewind" | "restore" | "epoch" | "evict" | "discard" | "discard_log" => {
                self.machine(&words)
            }
            "clock" | "leap" | "confirm" | "time" => {
                clocks::run(&mut self.cluster, self.size, &words)
            }
            "lose" | "damage" | "revert" | "repair" | "compare" | "repairs" => self.rows(&words),
            "show" | "conflicts" | "logs" | "stored" | "status" | "digests" | "notes" => {
                self.look(&words)
            }
            "changes" => {
                let node = self.node(words.at(1));
                readers::read(&self.cluster, &mut self.readers, node, &words)
            }
            "replay" => readers::replay(&self.cluster, self.node(words.at(1)), &words),
            "damage_entry" => {
                let node = self.node(words.at(1));
                readers::damage_entry(&mut self.cluster, node, &words)
            }
            "stall" | "pass" | "resume" | "duplicate" | "time_out" | "abandon" | "recovery" => {
                transactions::control(&mut self.cluster, self.size, &words)
            }
            "stalled" | "lifetimes" | "intents" | "slots" | "published" => {
                transactions::list(&self.cluster, self.size, &words)
            }
            "barrier" | "unchecked" | "checked" => {
                barriers::run(&mut self.cluster, self.size, &words)
            }
            "index" | "drop_index" | "duplicates" | "announce" => {
                indexes::change(&mut self.cluster, self.size, &words)
            }
            "progress" | "entries" | "damage_index" | "lose_index" | "scrub" => {
                let node = self.node(words.at(1));
                indexes::on_node(&mut self.cluster, node, &words)
            }
            "sizes" | "suspend" | "step" | "proceed" => {
                steps::run(&mut self.cluster, self.size, &words)
            }
            "queue" => {
                self.cluster.processes.uses_queues = words::switch(words.at(1));
                Vec::new()
            }
            "receipts" => {
                self.shows_receipts = words::switch(words.at(1));
                Vec::new()
            }
            "versions" | "writers" => vec![transactions::describe_etags(&words, &self.etags)],
            "save" => self.save(&words),
            "compare_etags" => {
                let result = match &self.etags[words.at(2)] {
                    etag if etag.is_empty() => "empty",
                    etag if *etag == self.etags[words.at(1)] => "same",
                    _ => "different",
                };
                vec![result.to_owned()]
            }
            "merge_token" => {
                let other = self.sessions[words.at(2)].clone();
                let session = self.sessions.get_mut(words.at(1)).expect("a session");
                session.join(&other);
                Vec::new()
            }
            "widen_token" => {
                let session = self.sessions.get_mut(words.at(1)).expect("a session");
                for (region, hlc) in Vec::from_iter(session.iter()) {
                    session.raise(region, hlc);
                }
                Vec::new()
            }
            _ => self.request(&words),
        };
        shown.extend(self.show_outcomes());
        shown.join("\n")
    }

    fn start_over(&mut self, words: &Words<'_>) -> Vec<String> {
        words.allow(&[
            "nodes",
            "regions",
            "keep",
            "bytes",
            "age",
            "page",
            "deleted",
            "homes",
            "keyspaces",
            "history",
            "history_bytes",
            "ttl",
            "quorum",
        ]);
        let nodes = words.named("nodes").unwrap_or("1");
        let nodes = nodes.parse().expect("a number of nodes");
        let regions = words.named("regions").unwrap_or("3");
        let regions = regions.parse().expect("a number of regions");
        let saved = self.saved.take();
        *self = Play {
            saved,
            ..Play::of(
                ClusterSize {
                    regions,
                    per_region: nodes,
                },
                self.rules,
            )
        };
        let number = |name| words.named(name).map(|it| it.parse().expect("a number"));
        if [
            "keep",
            "bytes",
            "age",
            "deleted",
            "homes",
            "keyspaces",
            "history",
            "ttl",
            "quorum",
        ]
        .iter()
        .any(|name| words.named(name).is_some())
        {
            let usual = Retention::default();
            let retention = Retention {
                lacking: number("keep").unwrap_or(usual.lacking),
                bytes: number("bytes").unwrap_or(usual.bytes),
                age: words.named("age").map_or(usual.age, words::duration),
                page_bytes: number("page").unwrap_or(1) as usize,
                deleted: words
                    .named("deleted")
                    .map_or(usual.deleted, words::duration),
                heartbeat_logs: usual.heartbeat_logs,
                history: words
                    .named("history")
                    .map_or(usual.history, words::duration),
                history_bytes: number("history_bytes").unwrap_or(usual.history_bytes),
            };
            let mut topology = super::cluster::topology(regions, nodes);
            for keyspace in &mut topology.keyspaces {
                if let ValueType::Counter | ValueType::Set | ValueType::Map = keyspace.value_type {
                    keyspace.ttl = words.named("ttl").map(words::duration);
                }
            }
            if let Some(homes) = number("homes") {
                topology.keyspaces[0].regions.truncate(homes as usize);
            }
            if let Some(count) = number("keyspaces") {
                topology.keyspaces.truncate(count as usize);
            }
            for keyspace in &mut topology.keyspaces {
                keyspace.is_regional = keyspace.value_type == ValueType::Register
                    && words.named("quorum") == Some("region");
            }
            self.cluster = Cluster::keeping(retention, self.rules, topology);
        }
        Vec::new()
    }

    fn tick(&mut self, by: Duration) -> Vec<String> {
        self.cluster.run_until(self.cluster.now + by);
        Vec::new()
    }

    fn node(&self, word: &str) -> NodeId {
        words::node(word, self.size.per_region)
    }

    // --- requests

    fn request(&mut self, words: &Words<'_>) -> Vec<String> {
        let options = [
            "level",
            "session",
            "id",
            "retry",
            "ack",
            "within",
            "etag",
            "seen",
            "field",
            "of",
            "keep_ttl",
            "ttl",
            "stale",
            "record_ttl",
            "catalog",
        ];
        let node = self.node(words.at(0));
        let mut plain = words.from(1).to_vec();
        plain.retain(|word| !word.starts_with('&'));
        match plain[..] {
            ["rows" | "members" | "query", ..] => {
                words.allow(&[&options[..], &ranges::OPTIONS].concat());
                return self.list(node, words, &plain);
            }
            ["clear", key] => {
                words.allow(&["level", "session", "ack", "within", "limit"]);
                return vec![self.clear(node, words, key)];
            }
            ["register_first", name, key, value] => {
                words.allow(&[]);
                let (indexes, deadline) =
                    (&self.cluster.indexes, self.cluster.now + DEFAULT_WITHIN);
                let request = indexes.first_registration(name, key, value, deadline);
                let id = self.cluster.ask(node, request);
                return self.await_outcome(id, words, Level::Strong, deadline);
            }
            ["transact", ..] => {
                let own = ["function", "earlier_runs", "run_time", "restricted"];
                words.allow(&[&options[..], &own].concat());
                let (id, options) = self.transact(node, words, &plain);
                return self.await_outcome(id, words, Level::Strong, options.deadline);
            }
            ["batch", ..] => {
                words.allow(&options);
                return self.batch(node, words, &plain);
            }
            _ => words.allow(&options),
        }
        let command = match plain[..] {
            ["merge"] => Ok(self.merge(words.named("of"))),
            _ => match words.named("seen") {
                None => self.command(&plain, words.named("field")),
                Some(name) => self
                    .command(&plain, None)
                    .map(|it| self.replacing(it, name)),
            },
        };
        match command {
            Ok(command) => self.send(node, words, command),
            Err(error) => vec![format!("refused: {error}")],
        }
    }

    fn send(&mut self, node: NodeId, words: &Words<'_>, command: Command) -> Vec<String> {
        let request = self.with_options(words, command);
        let (level, deadline) = (request.level, request.deadline);
        let id = self.cluster.ask(node, request);
        self.await_outcome(id, words, level, deadline)
    }

    /// Sends puts that share a log entry.
    fn batch(&mut self, node: NodeId, words: &Words<'_>, plain: &[&str]) -> Vec<String> {
        let puts = plain.split(|word| *word == ":").skip(1);
        let puts: Vec<Command> = puts
            .map(|it| self.command(it, None).expect("a put"))
            .collect();
        let (count, first) = (puts.len(), puts[0].row().expect("a row").clone());
        let mut request = self.with_options(words, Command::Atomic(first, puts));
        let session = request.request_id.map_or(0, |it| it.session);
        request.item_sessions = (session..).take(count).collect();
        let (level, deadline) = (request.level, request.deadline);
        let id = self.cluster.ask(node, request);
        self.await_outcome(id, words, level, deadline)
    }

    /// Reads the pages of a scan or an index query, until the last page or an error.
    fn list(&mut self, node: NodeId, words: &Words<'_>, plain: &[&str]) -> Vec<String> {
        self.cursors.remove("");
        let cursor = words.named("cursor").unwrap_or_default();
        if self.cursors.get(cursor) == Some(&None) {
            return vec!["no further page".to_owned()];
        }
        let mut shown = Vec::new();
        for _ in 0..words.number("pages").unwrap_or(1) {
            let from = self.cursors.get(cursor).cloned().flatten();
            match ranges::page(&self.cluster, words, plain, from.clone()) {
                Ok(command) => shown.extend(self.send(node, words, command)),
                Err(error) => return vec![format!("refused: {error}")],
            }
            shown.extend(self.show_outcomes());
            let next = self.cursors.get(cursor).cloned().flatten();
            if next.is_none() || next == from {
                break;
            }
        }
        shown
    }

    fn clear(&mut self, node: NodeId, words: &Words<'_>, key: &str) -> String {
        let key = words::row(key, None).expect("a key");
        let template = self.with_options(words, Command::Get(key.clone()));
        let open = Open::new(words, self.cluster.now, template.level, template.deadline);
        let id = self.cluster.fresh_op();
        let result = ranges::clear(&mut self.cluster, node, words, key, template);
        if let Ok((_, deleted)) = &result {
            let details = format!(" deleted={deleted}");
            self.cluster.processes.results.insert(id, details);
        }
        self.take_outcome(id, &open, &(self.cluster.now, result.map(|it| it.0)))
    }

    /// Starts a transaction. Also returns a request that has its options.
    fn transact(&mut self, node: NodeId, words: &Words<'_>, plain: &[&str]) -> (OpId, Request) {
        let items = transactions::items(words, plain, &self.etags);
        let options = self.with_options(words, Command::Get(items[0].row.clone()));
        let usual = Call::new(items.iter().map(Item::target).collect(), options.deadline);
        let topology = &self.cluster.topology;
        let call = Call {
            region: topology
                .region_of(node)
                .filter(|_| topology.is_regional(items[0].row.shard().keyspace)),
            unique: self.cluster.indexes.unique_in(options.catalog),
            catalog: options.catalog,
            registers_owners: plain.windows(2).any(|it| it == [":", "register"]),
            context: options.context.clone(),
            request_id: options.request_id,
            may_be_retry: options.retry_of.is_some(),
            needs_etags: words.named("etag").is_some(),
            function: transactions::function_run(words),
            is_restricted: words.named("restricted") == Some("yes"),
            record_ttl: words
                .named("record_ttl")
                .map_or(usual.record_ttl, words::duration),
            ..usual
        };
        (self.cluster.transact(node, call, items), options)
    }

    /// Registers a request that was just sent, and waits for its outcome unless it has a label.
    fn await_outcome(
        &mut self,
        id: OpId,
        words: &Words<'_>,
        level: Level,
        deadline: Duration,
    ) -> Vec<String> {
        let open = Open::new(words, self.cluster.now, level, deadline);
        let (waits, end) = (open.label.is_none(), open.deadline + Duration::from_secs(1));
        self.open.insert(id, open);
        if waits {
            self.cluster.run_until_answered(id, end);
            if !self.cluster.outcomes.contains_key(&id) {
                self.open.remove(&id);
                return vec!["no reply".to_owned()];
            }
        }
        Vec::new()
    }

    fn command(&self, plain: &[&str], field: Option<&str>) -> Result<Command, KeyError> {
        let word = |at: usize| *plain.get(at).unwrap_or_else(|| panic!("{plain:?}"));
        let row = |element: Option<&[u8]>| match field {
            None => words::row(word(1), element),
            Some(field) => {
                let field = words::field(field, element.unwrap_or_default());
                words::row(word(1), Some(&field))
            }
        };
        let (key, element) = (|| row(None), || row(Some(&words::bytes(word(2)))));
        let etag = |name: &str| self.etags[name].clone();
        Ok(match word(0) {
            "get" => Command::Get(key()?),
            "contains" => Command::Get(element()?),
            "put" => Command::Put(key()?, words::bytes(word(2))),
            "delete" => Command::Delete(key()?),
            "touch" => Command::Touch(key()?),
            "incr" => Command::Increment(key()?, word(2).parse().expect("a number")),
            "add" if word(1).starts_with("visitors/") => {
                Command::AddItem(key()?, words::bytes(word(2)))
            }
            "add" => Command::AddElement(element()?),
            "remove" => Command::RemoveElement(element()?),
            "on" => Command::AddElement(key()?),
            "off" => Command::RemoveElement(key()?),
            "atomic" => {
                let changes = plain.split(|word| *word == ":").skip(1);
                let changes = changes.map(|change| self.command(change, None));
                Command::Atomic(key()?, changes.collect::<Result<_, _>>()?)
            }
            "alter" => Command::Alter(key()?, self.alteration(plain)),
            "cas" => {
                let update = Some(word(3)).filter(|value| *value != "-");
                let expect = words::expect(word(2), etag);
                Command::CompareAndSet(key()?, expect, update.map(words::bytes))
            }
            other => panic!("no command: {other}"),
        })
    }

    fn alteration(&self, plain: &[&str]) -> Alteration {
        let mut all = Alteration::default();
        for part in plain.split(|word| *word == ":").skip(1) {
            let sort = words::bytes(part[1]);
            let value = part.get(2).map(|value| words::bytes(value));
            match part[0] {
                "if" | "absent" => all.conditions.push((sort, value)),
                "put" | "delete" => all.writes.push((sort, value)),
                "version" => all.version = Some(self.etags[part[1]].clone()),
                other => panic!("no part of a write: {other}"),
            }
        }
        all
    }

    /// Turns a put or delete into one that replaces the siblings returned by a read.
    fn replacing(&self, command: Command, read: &str) -> Command {
        let seen = Seen::of_etag(&self.etags[read]).expect("the etag of a read");
        match command {
            Command::Put(row, value) => Command::Replace(row, seen, Some(value)),
            Command::Delete(row) => Command::Replace(row, seen, None),
            other => panic!("{} replaces nothing", other.name()),
        }
    }

    fn merge(&self, of: Option<&str>) -> Command {
        let (row, state) = self.saved.clone().expect("a row that was saved");
        let cluster = of.map_or(self.cluster.topology.cluster, ClusterId::of);
        Command::Merge(row, cluster, state)
    }

    fn with_options(&mut self, words: &Words<'_>, command: Command) -> Request {
        let level = words.named("level").map_or(Level::Eventual, words::level);
        let session = words.named("session");
        let within = words
            .named("within")
            .map_or(DEFAULT_WITHIN, words::duration);
        let retry_of = words.named("retry").map(|first| {
            let (node, named) = first.split_once(':').unwrap_or((first, level.name()));
            (self.node(node), words::level(named))
        });
        let known = self.cluster.version_at(self.node(words.at(0)));
        Request {
            command,
            level,
            context: session
                .and_then(|name| self.sessions.get(name).cloned())
                .unwrap_or_default(),
            request_id: words.named("id").map(|name| self.request_id(name)),
            item_sessions: Vec::new(),
            retry_of,
            ack_regions: words
                .named("ack")
                .map_or(0, |k| k.parse().expect("a number of regions")),
            ttl: words.named("ttl").map(words::duration),
            keeps_ttl: words.named("keep_ttl") == Some("yes"),
            max_staleness: words.named("stale").map(words::duration),
            catalog: words.number("catalog").map_or(known, |it| it as u64),
            deadline: self.cluster.now + within,
        }
    }

    /// Returns the request ID for the value of an `id=` option. The ID's issue time is the newest timestamp that any reply had carried when
    /// the script first used that value, plus the optional `+TIME`.
    fn request_id(&mut self, name: &str) -> RequestId {
        let (numbers, ahead) = name.split_once('+').unwrap_or((name, "0ms"));
        let (session, seq) = numbers.split_once('.').expect("SESSION.SEQ");
        let ahead = words::duration(ahead).as_millis() as u64;
        let id = RequestId {
            session: session.parse().expect("a session number"),
            seq: seq.parse().expect("a request number"),
            issued: self.last_hlc.plus_ms(ahead),
        };
        *self.requests.entry(name.to_owned()).or_insert(id)
    }

    /// Formats the outcomes that arrived since the last command.
    fn show_outcomes(&mut self) -> Vec<String> {
        let outcomes = std::mem::take(&mut self.cluster.outcomes);
        let mut shown: Vec<(Duration, String)> = Vec::new();
        for (id, outcome) in outcomes {
            if let Some(open) = self.open.remove(&id) {
                shown.push((outcome.0, self.take_outcome(id, &open, &outcome)));
            }
        }
        shown.sort_by_key(|(at, _)| *at);
        shown.into_iter().map(|(_, line)| line).collect()
    }

    fn take_outcome(&mut self, id: OpId, open: &Open, (at, result): &Outcome) -> String {
        let (context, etag) = match result {
            Ok(reply) => {
                self.last_hlc = self.last_hlc.max(reply.hlc);
                if let Answer::Page { next, .. } | Answer::IndexPage(IndexPage { next, .. }) =
                    &reply.answer
                {
                    self.cursors.insert(open.cursor.clone(), next.clone());
                }
                (&reply.context, etag_of(reply))
            }
            Err(refusal) => (&refusal.context, refusal.etag.clone()),
        };
        if let Some(name) = &open.session {
            let session = self.sessions.entry(name.clone()).or_default();
            session.advance(context);
        }
        if let Some(name) = &open.etag {
            let of_items = self.cluster.processes.etags.get(&id);
            let first = of_items.and_then(|it| it.first().cloned());
            self.etags.insert(name.clone(), first.unwrap_or(etag));
        }
        let details = self
            .cluster
            .processes
            .results
            .remove(&id)
            .unwrap_or_default();
        let took = *at - open.asked_at;
        let mut line = match result {
            Ok(reply) if open.is_touch => render::touch(reply, took, open.level),
            _ => render::outcome(result, &details, took, open.level),
        };
        if let Some(end) = line.rfind(" | ").filter(|_| !self.shows_receipts) {
            line.truncate(end);
        }
        match &open.label {
            Some(label) => format!("{label}: {line}"),
            None => line,
        }
    }

    // --- the network

    fn connect(&mut self, words: &Words<'_>) -> Vec<String> {
        words.allow(&[]);
        match (words.at(0), words.from(1)) {
            ("heal", []) => self.cluster.heal(),
            ("isolate", [word]) => {
                let inside = words::nodes(word, self.size);
                let all = words::nodes("*", self.size);
                for node in &inside {
                    for other in all.difference(&inside) {
                        self.cluster.disconnect(*node, *other);
                    }
                }
            }
            ("down", [ends]) => {
                let (a, b) = ends.split_once('-').expect("A-B");
                for a in words::nodes(a, self.size) {
                    for b in words::nodes(b, self.size) {
                        self.cluster.disconnect(a, b);
                    }
                }
            }
            ("cut", [ends]) => self.cut(ends),
            _ => panic!("no command"),
        }
        self.cluster.run_until(self.cluster.now);
        Vec::new()
    }

    fn cut(&mut self, ends: &str) {
        let both = ends.contains('-');
        let (a, b) = ends.split_once(['-', '>']).expect("A-B or A>B");
        for a in words::nodes(a, self.size) {
            for b in words::nodes(b, self.size) {
                if a == b {
                    continue;
                }
                self.cluster.post.cuts.insert((a, b));
                if both {
                    self.cluster.post.cuts.insert((b, a));
                }
            }
        }
    }

    fn mail(&mut self, words: &Words<'_>) -> Vec<String> {
        words.allow(&[]);
        let now = self.cluster.now;
        let pattern = || words::pattern(words.at(1), words.at(2), self.size);
        match words.at(0) {
            "hold" => self.cluster.post.hold(pattern()),
            "held" => return vec![self.held()],
            "release" => self.cluster.post.release(now),
            "unhold" => self.cluster.post.release_only(now, &pattern()),
            verb => {
                let taken = self.cluster.post.take_held(&pattern());
                assert!(!taken.is_empty(), "nothing like that is held back");
                for mail in taken {
                    if verb != "drop" {
                        self.cluster.post.deliver(now, mail.clone());
                    }
                    if verb == "repeat" {
                        self.cluster.post.held.push(mail);
                    }
                }
            }
        }
        self.cluster.run_until(now);
        Vec::new()
    }

    fn held(&self) -> String {
        let name = |node| words::node_name(node, self.size.per_region);
        let mail = self.cluster.post.held.iter().map(|mail| {
            let kind = mail.envelope.message.name();
            format!("{kind} {}>{}", name(mail.envelope.from), name(mail.to))
        });
        mail.collect::<Vec<_>>().join(", ")
    }

    // --- nodes

    fn machine(&mut self, words: &Words<'_>) -> Vec<String> {
        words.allow(&[]);
        let node = self.node(words.at(1));
        let machine = self.cluster.machines.get_mut(&node).expect("a node");
        match words.at(0) {
            "freeze" => machine.frozen = true,
            "sync" => {
                machine.frozen = false;
                self.cluster.sync(node);
            }
            "fill" => {
                let refusal = Refusal::not_applied(Reason::StoreFailed, "the disk is full");
                self.cluster.feed(node, Event::DiskFull(Some(refusal)));
            }
            "free" => self.cluster.feed(node, Event::DiskFull(None)),
            "crash" => self.cluster.crash(node),
            "start" => self.cluster.start(node),
            "destroy" => self.cluster.destroy_disk(node),
            "wipe" => self.cluster.wipe_disk(node),
            "discard" | "discard_log" => {
                let shard = words::row(words.at(2), None).expect("a key").shard();
                let mut discard = Discard::default();
                match words.at(0) {
                    "discard" => discard.shards.insert(shard),
                    _ => discard.logs.insert(shard),
                };
                machine.disk.discard(&discard, self.rules);
            }
            "copy" => machine.keep(),
            "rewind" => machine.rewind(),
            "restore" => machine.restore(),
            "evict" => {
                let region = words::nodes(words.at(2), self.size);
                let region = region.first().map(|node| self.cluster.region_of(*node));
                let region = region.expect("a region");
                self.cluster.feed(node, Event::Evict(region));
            }
            _ => {
                let shard = words::row(words.at(2), None).expect("a key").shard();
                let epoch = ShardEpoch {
                    n: words.at(3).parse().expect("an epoch"),
                    proposer: node.0,
                };
                self.cluster.feed(node, Event::AdoptEpoch { shard, epoch });
            }
        }
        self.cluster.run_until(self.cluster.now);
        Vec::new()
    }

    // --- rows

    fn rows(&mut self, words: &Words<'_>) -> Vec<String> {
        words.allow(&[]);
        let node = self.node(words.at(1));
        let mend = match words.at(0) {
            "repairs" => return self.repairs(node),
            "repair" => true,
            "compare" => false,
            _ => {
                self.harm(node, words);
                return Vec::new();
            }
        };
        self.cluster.feed(node, Event::Repair { mend });
        self.cluster.run_until(self.cluster.now);
        Vec::new()
    }

    /// Silently loses, damages or reverts a row on a node's disk.
    fn harm(&mut self, node: NodeId, words: &Words<'_>) {
        let element = words.from(3).first().map(|word| words::bytes(word));
        let row = words::row(words.at(2), element.as_deref()).expect("a key");
        let machine = self.cluster.machines.get_mut(&node).expect("a node");
        let key = row.as_bytes().clone();
        match words.at(0) {
            "lose" => machine.disk.alter_data(key, None),
            "damage" => machine.disk.damage_data(key),
            _ => {
                let before = machine.copied_row(&row);
                machine.disk.alter_data(key, before);
            }
        }
    }

    fn repairs(&self, node: NodeId) -> Vec<String> {
        let replica = self.cluster.machines[&node].replica.as_ref();
        let now = self.cluster.now_at(node);
        let repair = replica.expect("it is up").status(now).repair;
        let pair = |(with, pair): (&NodeId, &PairProgress)| {
            let with = words::node_name(*with, self.size.per_region);
            let (compared, shards) = (pair.compared, pair.shards);
            let (differing, mended) = (pair.differing, pair.mended);
            format!(
                "{with}: {compared} of {shards} shards compared, {differing} rows differ, {mended} mended here"
            )
        };
        let mut lines: Vec<String> = repair.pairs.iter().map(pair).collect();
        if repair.damaged > 0 {
            lines.push(format!("{} damaged", repair.damaged));
        }
        if repair.running {
            lines.push("goes on".to_owned());
        }
        lines
    }

    // --- inspection

    fn look(&mut self, words: &Words<'_>) -> Vec<String> {
        words.allow(&[]);
        let line = match words.at(0) {
            "show" => self.show(words),
            "conflicts" => self.conflicts(self.node(words.at(1))),
            "logs" => self.logs(self.node(words.at(1)), words.at(2)),
            "stored" => self.weight(self.node(words.at(1))),
            "status" => self.status(self.node(words.at(1))),
            "digests" => self.digests(),
            _ => self.notes(words.from(1)),
        };
        vec![line]
    }

    fn show(&self, words: &Words<'_>) -> String {
        render::record(self.stored(words).1.as_ref())
    }

    fn save(&mut self, words: &Words<'_>) -> Vec<String> {
        words.allow(&[]);
        let (row, record) = self.stored(words);
        self.saved = Some((row, record.expect("a row that is there").state));
        Vec::new()
    }

    /// The row that the command names, and its stored record at the named node.
    fn stored(&self, words: &Words<'_>) -> (Row, Option<Record>) {
        let element = words.from(3).first().map(|word| words::bytes(word));
        let row = words::row(words.at(2), element.as_deref()).expect("a key");
        let disk = &self.cluster.machines[&self.node(words.at(1))].disk;
        let stored = disk.get(Family::Data, row.as_bytes()).expect("whole");
        let record = stored.map(|bytes| Record::from_record(&bytes).expect("a record"));
        (row, record)
    }

    fn conflicts(&self, node: NodeId) -> String {
        let name = |node| words::node_name(node, self.size.per_region);
        let mut lines = Vec::new();
        let add = &mut |key: &[u8], record: Bytes| {
            if layout::conflict_number(key).is_some() {
                let conflict = Conflict::from_record(&record).expect("a conflict");
                lines.push(render::conflict(&conflict, &name));
            }
            ControlFlow::Continue(())
        };
        let disk = &self.cluster.machines[&node].disk;
        disk.scan(Family::Ledger, &[], None, add).expect("whole");
        match lines.is_empty() {
            true => "none".to_owned(),
            false => lines.join("\n"),
        }
    }

    fn logs(&self, node: NodeId, keyspace: &str) -> String {
        let mut logs: BTreeMap<NodeId, BTreeSet<(ShardId, Origin)>> = BTreeMap::new();
        let disk = &self.cluster.machines[&node].disk;
        let count = &mut |key: &[u8], _: Bytes| {
            let (shard, origin) = layout::log_states_of(key).expect("a log's key");
            if words::keyspace_name(shard.keyspace) == keyspace {
                logs.entry(origin.node).or_default().insert((shard, origin));
            }
            ControlFlow::Continue(())
        };
        let end = layout::LOGS
            .strip_suffix(b"/")
            .map(|it| [it, b"0"].concat());
        disk.scan(Family::Meta, layout::LOGS, end.as_deref(), count)
            .expect("whole");
        let named = logs.iter().map(|(node, logs)| {
            let name = words::node_name(*node, self.size.per_region);
            format!("{name}={}", logs.len())
        });
        named.collect::<Vec<_>>().join(" ")
    }

    fn weight(&self, node: NodeId) -> String {
        let disk = &self.cluster.machines[&node].disk;
        let bytes = |family: &Family| {
            let mut sum = 0;
            let add = &mut |key: &[u8], value: Bytes| {
                sum += key.len() + value.len();
                ControlFlow::Continue(())
            };
            disk.scan(*family, &[], None, add).expect("whole");
            sum
        };
        let all: usize = Family::ALL.iter().map(bytes).sum();
        let entries = bytes(&Family::Log);
        format!("entries={entries} else={}", all - entries)
    }

    fn status(&self, node: NodeId) -> String {
        let replica = self.cluster.machines[&node].replica.as_ref();
        let Some(replica) = replica else {
            return "down".to_owned();
        };
        let status = replica.status(self.cluster.now_at(node));
        let yes = |flag: bool| if flag { "yes" } else { "no" };
        let behind: usize = status.peers.iter().map(|peer| peer.shards_behind).sum();
        let counts = [
            ("behind", behind),
            ("uncommitted", status.entries_uncommitted),
        ];
        let counts = counts.into_iter().filter(|(_, count)| *count > 0);
        let counts = counts.map(|(what, count)| format!(" {what}={count}"));
        let evicted = status.peers.iter().filter(|peer| peer.evicted);
        let evicted = evicted.map(|peer| words::node_name(peer.node, self.size.per_region));
        let evicted: Vec<String> = evicted.collect();
        let evicted = match evicted.is_empty() {
            true => String::new(),
            false => format!(" evicted={}", evicted.join(",")),
        };
        format!(
            "{} writable={} strong={} unsettled={}{evicted}{}{}",
            status.standing.name(),
            yes(status.writable),
            yes(status.strong_available),
            status.unsettled,
            counts.collect::<String>(),
            status
                .obstacle
                .map_or_else(String::new, |it| self.obstacle(&it)),
        )
    }

    /// Formats the reason why a node that lost data does not vote yet.
    fn obstacle(&self, obstacle: &Obstacle) -> String {
        let named = |nodes: &[NodeId]| {
            let names = nodes
                .iter()
                .map(|node| words::node_name(*node, self.size.per_region));
            names.collect::<Vec<_>>().join(",")
        };
        match obstacle {
            Obstacle::Fetching => " awaits=votes".to_owned(),
            Obstacle::Damaged => " awaits=rebuild".to_owned(),
            Obstacle::Silent(nodes) => format!(" awaits={}", named(nodes)),
            Obstacle::TooManyLost(nodes) => format!(" lost_with={}", named(nodes)),
        }
    }

    fn digests(&self) -> String {
        let mut differ = Vec::new();
        for shard in self.cluster.topology.shards() {
            let disks = self.cluster.machines.values().map(|m| &m.disk);
            let mut digests: Vec<u128> = disks.map(|d| digest(d, shard).expect("whole")).collect();
            digests.dedup();
            if digests.len() > 1 {
                differ.push(words::keyspace_name(shard.keyspace));
            }
        }
        match differ.is_empty() {
            true => "equal".to_owned(),
            false => format!("differ: {}", differ.join(", ")),
        }
    }

    fn notes(&mut self, names: &[&str]) -> String {
        let counted = std::mem::take(&mut self.cluster.notes);
        let count = |name: &&str| {
            let note = Note::ALL.into_iter().find(|note| note.name() == *name);
            let note = note.unwrap_or_else(|| panic!("no note: {name}"));
            format!("{name}={}", counted.get(&note).copied().unwrap_or(0))
        };
        names.iter().map(count).collect::<Vec<_>>().join(" ")
    }
}

fn etag_of(reply: &Reply) -> Bytes {
    match &reply.answer {
        Answer::Read { etag, .. } | Answer::Written { etag, .. } => etag.clone(),
        Answer::Page { .. } | Answer::IndexPage(_) | Answer::Intent(_) => Bytes::new(),
    }
}
