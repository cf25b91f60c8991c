//! The probes that wait for the delivery of new writes: streams, consumers, a sink and a continuous backup.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::routing::post;
use hansa_client::{Changes, Consumer};
use hansa_consistency::availability::Feature;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Place, Probes, REGISTERS, SHARDS, Task, shard_of_key};
use crate::cluster::Ports;
use crate::cluster::process::Process;
use crate::features::cli::{RETRY_PAUSE, retry};
use crate::features::clients::{Shared, lock, pull_and_ack, spawn, text};
use crate::features::runner::{Control, Stage};
use crate::features::sink::{self, SECRET_FILE};
use crate::target::hansa::probes::sum;

/// How long a consumer's pull waits for a change, and how long the worker may take to acknowledge it.
const PULL_WAIT: Duration = Duration::from_secs(2);
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two requests of a reader, which lets it receive several changes at once.
const READ_PAUSE: Duration = Duration::from_millis(800);

/// The changes that a reader has received.
#[derive(Default)]
struct Deliveries {
    /// The highest index of a write, for each region and shard.
    newest: BTreeMap<(usize, u16), usize>,
    last_error: String,
}

impl Deliveries {
    fn add(&mut self, key: &str) {
        let mut numbers = key.split('-').map(str::parse);
        if let (Some(Ok(region)), Some(Ok(index))) = (numbers.next(), numbers.next()) {
            let newest = self.newest.entry((region, shard_of_key(key))).or_default();
            *newest = index.max(*newest);
        }
    }

    /// Succeeds if a write has arrived that the task's region has made to the task's shard during this round.
    fn check(&self, task: Task<'_>) -> Result<()> {
        let newest = self.newest.get(&(task.place.region, task.slot));
        ensure!(
            newest >= Some(&task.first_write),
            "no new write to shard {} has arrived{}",
            task.slot,
            self.last_error
        );
        Ok(())
    }
}

/// The readers in one region.
pub(super) struct Readers {
    eventual: Shared<Deliveries>,
    stable: Shared<Deliveries>,
    consumer: Shared<Deliveries>,
    _tasks: JoinSet<()>,
}

impl Readers {
    /// `from` is the starting position of the consumer.
    pub(super) async fn start(stage: &Stage, place: &Place, from: &str) -> Result<Readers> {
        let name = format!("worker-{}", place.region);
        stage
            .succeed(&format!("consumer create {name} {REGISTERS} --from {from}"))
            .await?;
        let [eventual, stable, consumer] = [(); 3].map(|()| Shared::<Deliveries>::default());
        let (client, mut tasks) = (&place.roaming, JoinSet::new());
        for (is_stable, deliveries) in [(false, &eventual), (true, &stable)] {
            // A node rejects the token until it has received the access rules.
            let stream = retry(async || {
                let stream = client.changes(REGISTERS).keys_only();
                let mut stream = if is_stable {
                    stream.stable()
                } else {
                    stream.order_by_key()
                };
                stream.next().await.context("the stream ended")??;
                Ok(stream)
            });
            tasks.spawn(follow(stream.await?, deliveries.clone()));
        }
        let worker = client.consumer(REGISTERS, name).answer_within(ACK_TIMEOUT);
        tasks.spawn(consume(worker, consumer.clone()));
        Ok(Readers {
            eventual,
            stable,
            consumer,
            _tasks: tasks,
        })
    }
}

async fn follow(mut stream: Changes, deliveries: Shared<Deliveries>) {
    while let Some(page) = stream.next().await {
        match page {
            Ok(page) => {
                let mut deliveries = lock(&deliveries);
                page.changes
                    .iter()
                    .for_each(|it| deliveries.add(&text(&it.key)));
                deliveries.last_error = format!("; the stream waits for {:?}", page.waits_for);
            }
            Err(error) => lock(&deliveries).last_error = format!(" after {error}"),
        }
        sleep(READ_PAUSE).await;
    }
}

async fn consume(mut worker: Consumer, deliveries: Shared<Deliveries>) {
    loop {
        let receive = |key: String| lock(&deliveries).add(&key);
        if let Err(error) = pull_and_ack(&mut worker, 1000, PULL_WAIT, receive).await {
            lock(&deliveries).last_error = format!(" after {error}");
            sleep(RETRY_PAUSE).await;
        }
        sleep(READ_PAUSE).await;
    }
}

/// `hansa-sink`, with a webhook and a continuous backup.
pub(super) struct Sink {
    deliveries: Shared<Deliveries>,
    ports: Ports,
    /// The newest restorable time that has satisfied a round, in Unix seconds.
    restorable: Cell<f64>,
    _process: Process,
    _webhook: JoinSet<()>,
}

impl Sink {
    pub(super) async fn start(stage: &Stage, program: &Path) -> Result<Sink> {
        let (deliveries, ports) = (Shared::<Deliveries>::default(), Ports::take(1)?);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let settings = format!(
            "region = \"{}\"\nmetrics_listen = \"{}\"\n[[sink]]\nname = \"hook\"\nfrom = {{ keyspace = \"{REGISTERS}\" }}\nto = \"http://{}/\"\n\
             secret_file = \"{SECRET_FILE}\"\n",
            stage.cluster().spec().region_name(0),
            ports.of(0).metrics,
            listener.local_addr()?
        );
        sink::write_secret(&stage.options.folder)?;
        let received = deliveries.clone();
        let receive = move |body: String| async move {
            let events: Vec<Value> = serde_json::from_str(&body).unwrap_or_default();
            let keys = events.iter().filter_map(|it| it["subject"].as_str());
            keys.for_each(|it| lock(&received).add(it));
        };
        let failed = deliveries.clone();
        let webhook = spawn(async move {
            let ended = axum::serve(listener, Router::new().route("/", post(receive))).await;
            lock(&failed).last_error = format!("; the webhook has ended with {ended:?}");
        });
        let keyspaces = format!("keyspaces = [\"{REGISTERS}\"]\n");
        Ok(Sink {
            _process: sink::start(program, stage, "continuous-backup", &settings, &keyspaces)?,
            deliveries,
            ports,
            restorable: Cell::default(),
            _webhook: webhook,
        })
    }

    /// Succeeds if the start of the round can be restored.
    async fn check_backup(&self, task: Task<'_>) -> Result<()> {
        let name = "hansa_sink_backup_newest_restorable_timestamp_seconds";
        let restorable = sum(self.ports.of(0).metrics, name, &[]).await;
        let restorable = restorable
            .with_context(|| format!("hansa-sink does not respond; see {}", sink::LOG))?;
        let behind = task.began_at.duration_since(UNIX_EPOCH)?.as_secs_f64() - restorable;
        ensure!(
            behind <= 0.0,
            "the newest restorable time is {behind:.1} s before the round"
        );
        // The cluster's time can be far ahead.
        ensure!(
            restorable > self.restorable.replace(restorable),
            "the newest restorable time does not advance"
        );
        Ok(())
    }
}

impl Probes {
    pub(super) async fn probe_readers(&self, control: &Control, place: &Place, readers: &Readers) {
        let probe = async |feature, name, deliveries: &Shared<Deliveries>| {
            self.probe(control, place, (feature, name, SHARDS), async |it| {
                lock(deliveries).check(it)
            })
            .await;
        };
        tokio::join!(
            probe(Feature::Stream, "the eventual stream", &readers.eventual),
            probe(Feature::StableStream, "the stable stream", &readers.stable),
            probe(Feature::Consumer, "the consumer", &readers.consumer),
        );
    }

    pub(super) async fn probe_sink(&self, control: &Control, place: &Place) {
        let Some(sink) = &self.sink else {
            return;
        };
        tokio::join!(
            self.probe(
                control,
                place,
                (Feature::Sink, "the webhook for the writes", SHARDS),
                async |it| lock(&sink.deliveries).check(it)
            ),
            self.probe(
                control,
                place,
                (Feature::ContinuousBackup, "the backup of the writes", 1),
                async |it| sink.check_backup(it).await
            ),
        );
    }
}
