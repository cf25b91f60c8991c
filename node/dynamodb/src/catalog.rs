//! The *catalog*: the definitions of all tables, and each node's copy of them.
//!
//! | File | Contents |
//! | --- | --- |
//! | `catalog/rows.rs` | The rows of the catalog's keyspace |
//! | This file | Looking up and editing a definition |
//! | `catalog/lease.rs`, `catalog/renewal.rs` | Keeping the copies current |
//! | `catalog/changes.rs` | Completing the changes that take several steps |

mod changes;
mod lease;
mod renewal;
pub(crate) mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hansa_consistency::request::Reason;
use hansa_consistency::transaction::Observed;
use hansa_node::endpoint::LocalNode;
use hansa_proto::v1::Level;
use tokio::sync::watch;

pub(crate) use self::changes::DeletedTable;
use self::lease::Lease;
use self::rows::{Kind, address};
use crate::error::{Error, IN_USE, LIMIT_EXCEEDED, Result, ensure, invalid};
use crate::limits::TABLES_MAX;
use crate::lock::lock;
use crate::native::{Native, Swap, at};
use crate::table::{Status, Table};

/// How long a request waits for the catalog's quorum if it could also use the local replica.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// How long a listing of the local replica is reused. Without a quorum, that replica changes only while it catches up.
const LISTING_LASTS: Duration = Duration::from_secs(5);

/// The last result of listing the tables in the local replica.
#[derive(Default)]
pub(crate) struct Listing {
    made_at: Option<Instant>,
    tables: Vec<Arc<Table>>,
}

pub(crate) struct Catalog {
    node: LocalNode,
    copy: Mutex<LocalCopy>,
    lease: Lease,
    /// The generations of the tables whose changes this node is completing.
    completing: watch::Sender<BTreeSet<String>>,
}

#[derive(Default)]
struct LocalCopy {
    tables: BTreeMap<String, Arc<Table>>,
    /// Counts the reloads, so that a slow read of one table does not replace the result of a later reload.
    reloads: u64,
}

impl Catalog {
    pub(crate) fn new(node: LocalNode) -> Arc<Catalog> {
        Arc::new(Catalog {
            node,
            copy: Mutex::default(),
            lease: Lease::default(),
            completing: watch::Sender::default(),
        })
    }

    pub(crate) fn check_initialized(&self) -> Result<()> {
        match self.node.keyspace(rows::KEYSPACE) {
            Err(it) if it.has_reason(Reason::UnknownKeyspace) => Err(invalid(
                "The DynamoDB API is not set up in this cluster; run `hansa dynamodb init`",
            )),
            other => Ok(other.map(drop)?),
        }
    }

    /// The tables in this node's copy.
    pub(crate) fn known_tables(&self) -> Vec<Arc<Table>> {
        lock(&self.copy).tables.values().cloned().collect()
    }

    /// The tables in this node's copy. A node that has started without a quorum has no copy, and uses the local replica instead.
    pub(crate) async fn probable_tables(&self, listing: &mut Listing) -> Vec<Arc<Table>> {
        let (mut tables, has_copy) = (self.known_tables(), lock(&self.copy).reloads > 0);
        if has_copy || !self.lease.is_cut_off() {
            *listing = Listing::default();
            return tables;
        }
        if listing
            .made_at
            .is_none_or(|it| it.elapsed() >= LISTING_LASTS)
            && let Ok(local) =
                rows::list::<Table>(&Native::new(&self.node), Kind::Table, Level::Eventual).await
        {
            listing.tables = local.into_iter().map(Arc::new).collect();
            listing.made_at = Some(Instant::now());
        }
        tables.extend_from_slice(&listing.tables);
        tables
    }

    /// The definition for a request on items. `is_consistent` is true for writes and consistent reads, which must not use the rows of a
    /// table whose deletion has completed, or miss a new stream.
    pub(crate) async fn table(
        &self,
        native: &Native,
        name: &str,
        is_consistent: bool,
    ) -> Result<Arc<Table>> {
        let mut doubt = None;
        if is_consistent && !self.lease.is_valid() && !self.is_isolated_home(name) {
            self.check_initialized()?;
            doubt = Box::pin(self.await_lease()).await.err();
        }
        let is_usable = |it: &Arc<Table>| matches!(it.status, Status::Active | Status::Updating);
        let mut table = lock(&self.copy)
            .tables
            .get(name)
            .cloned()
            .filter(|it| is_usable(it) && !it.is_moving);
        if table.is_none() {
            let (found, error) = Box::pin(self.read_or_local(native, name)).await?;
            (table, doubt) = (found.filter(is_usable), error);
        }
        match (table, doubt) {
            (Some(table), _) if table.is_moving && is_consistent => Err(Error::throttled(
                "The table is moving to a regional keyspace; retry when it is ACTIVE",
            )),
            (Some(table), None) => Ok(table),
            // A regional table, or one with a home region, keeps working while its region is cut off from the catalog's quorum.
            (Some(table), Some(_)) if !is_consistent || !self.shares_quorum(&table.keyspace)? => {
                Ok(table)
            }
            (_, doubt) => Err(doubt.unwrap_or_else(Error::not_found)),
        }
    }

    /// Whether a table is used without a lease anyway, so that a request need not wait for another attempt to get one.
    fn is_isolated_home(&self, name: &str) -> bool {
        let copy = lock(&self.copy);
        self.lease.is_cut_off()
            && copy
                .tables
                .get(name)
                .is_some_and(|it| self.shares_quorum(&it.keyspace) == Ok(false))
    }

    /// Whether the same regions vote for a keyspace as for the catalog.
    pub(crate) fn shares_quorum(&self, keyspace: &str) -> Result<bool> {
        let facts = self.node.keyspace(keyspace)?;
        Ok(!facts.is_regional && facts.voters == self.node.keyspace(rows::KEYSPACE)?.voters)
    }

    /// The definition for a description, which DynamoDB defines as eventually consistent. A table is reported as missing only if a quorum
    /// confirms that.
    pub(crate) async fn describe(&self, native: &Native, name: &str) -> Result<Arc<Table>> {
        let (table, doubt) = self.read_or_local(native, name).await?;
        table.ok_or_else(|| doubt.unwrap_or_else(|| Error::table_not_found(name)))
    }

    /// Reads a definition from a quorum. If that fails, returns the local replica's definition together with the error.
    async fn read_or_local(
        &self,
        native: &Native,
        name: &str,
    ) -> Result<(Option<Arc<Table>>, Option<Error>)> {
        match self.read(&native.limited_to(CONFIRM_WITHIN), name).await {
            Err(error) if error.is_temporary() => {
                let local = rows::read(native, Kind::Table, name, Level::Eventual).await?;
                Ok((local.map(Arc::new), Some(error)))
            }
            read => Ok((read?.0, None)),
        }
    }

    /// Lists all tables for a description, sorted by name.
    pub(crate) async fn list(&self, native: &Native) -> Result<Vec<Table>> {
        self.check_initialized()?;
        match rows::list(
            &native.limited_to(CONFIRM_WITHIN),
            Kind::Table,
            Level::Strong,
        )
        .await
        {
            Err(error) if error.is_temporary() => {
                rows::list(native, Kind::Table, Level::Eventual).await
            }
            listed => listed,
        }
    }

    /// Reads the current definition from a quorum.
    pub(crate) async fn read(
        &self,
        native: &Native,
        name: &str,
    ) -> Result<(Option<Arc<Table>>, Observed)> {
        self.check_initialized()?;
        let reloads = lock(&self.copy).reloads;
        let (version, _) = native
            .get(&address(Kind::Table, name), at(Level::Strong))
            .await?;
        let table = version
            .value
            .as_deref()
            .map(rows::decode)
            .transpose()?
            .map(Arc::new);
        self.remember(reloads, name, table.clone());
        Ok((table, version))
    }

    fn remember(&self, reloads: u64, name: &str, table: Option<Arc<Table>>) {
        let mut copy = lock(&self.copy);
        match table {
            _ if copy.reloads != reloads => None,
            Some(table) => copy.tables.insert(name.to_owned(), table),
            None => copy.tables.remove(name),
        };
    }

    /// Replaces or removes a definition. Returns false if `old` is not its current version.
    async fn replace(
        &self,
        native: &Native,
        name: &str,
        old: &Observed,
        new: Option<&Table>,
    ) -> Result<bool> {
        let (reloads, value) = (lock(&self.copy).reloads, new.map(rows::encode).transpose()?);
        let is_done = matches!(
            native
                .swap(&address(Kind::Table, name), old, value, Duration::ZERO)
                .await?,
            Swap::Done(..)
        );
        if is_done {
            self.remember(reloads, name, new.cloned().map(Arc::new));
        }
        Ok(is_done)
    }

    pub(crate) async fn create(&self, native: &Native, table: &Table) -> Result<()> {
        ensure!(
            lock(&self.copy).tables.len() < TABLES_MAX,
            Error::new(
                LIMIT_EXCEEDED,
                format!(
                    "Subscriber limit exceeded: There is a limit of {TABLES_MAX} tables per subscriber"
                )
            )
        );
        let is_new = self
            .replace(native, &table.name, &Observed::default(), Some(table))
            .await?;
        ensure!(
            is_new,
            Error::new(IN_USE, format!("Table already exists: {}", table.name))
        );
        Ok(())
    }

    /// Applies `change` to the current definition of `table`, and returns the result. `change` may run several times.
    pub(crate) async fn edit(
        &self,
        native: &Native,
        table: &Table,
        change: &(dyn Fn(&mut Table) -> Result<()> + Sync),
    ) -> Result<Table> {
        loop {
            let (current, version) = self.read(native, &table.name).await?;
            let current = current.filter(|it| it.generation == table.generation);
            let current = current.ok_or_else(|| Error::table_not_found(&table.name))?;
            let mut edited = Table::clone(&current);
            change(&mut edited)?;
            if edited == *current
                || self
                    .replace(native, &table.name, &version, Some(&edited))
                    .await?
            {
                return Ok(edited);
            }
        }
    }
}
