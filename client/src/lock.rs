//! A lock with a renewed lease and a fencing number.
//!
//! A lock is one register with a time to live, and every write is a strong compare-and-set. The Python and TypeScript SDKs follow
//! the same protocol, which `client/conformance/protocols.md` specifies. `lock/lease.rs` decides when to renew and when the lock is lost.

mod lease;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use self::lease::{Lease, usable_part};
use crate::client::{Client, DEADLINE_MAX, TTL_MIN};
use crate::consistency::Consistency;
use crate::error::{Applied, Error, ErrorKind};
use crate::fence::Fenced;
use crate::key::Key;
use crate::operations::Expect;
use crate::reply::Written;

/// The lease of a lock that does not set one.
const LEASE_DEFAULT: Duration = Duration::from_secs(10);
/// The first and the longest pause between two attempts to acquire a lock.
const PAUSE: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

/// Locks.
impl Client {
    /// Describes a lock that is stored in one register. Call [`acquire`](LockBuilder::acquire) to
    /// take it.
    ///
    /// Use a register keyspace with `mixing = "strong_only"`, and do not write the key in other
    /// ways. The user needs the permissions `get`, `put` and `delete`.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use hansa_client::{Client, Error};
    /// # async fn send_invoices(fence: u64) {}
    /// # async fn run(client: &Client) -> Result<(), Error> {
    /// let wait = Duration::from_secs(30);
    /// if let Some(lock) = client.lock("locks", "invoices").acquire(wait).await? {
    ///     let fence = lock.fence();
    ///     lock.run(send_invoices(fence)).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, keyspace: impl Into<String>, key: impl Into<Key>) -> LockBuilder {
        LockBuilder {
            client: self.clone(),
            keyspace: keyspace.into(),
            key: key.into(),
            lease: LEASE_DEFAULT,
            owner: String::new(),
        }
    }
}

/// The name and the options of a [`Lock`].
#[derive(Clone)]
#[must_use = "the lock is not taken until `acquire` is awaited"]
#[non_exhaustive]
pub struct LockBuilder {
    client: Client,
    keyspace: String,
    key: Key,
    lease: Duration,
    owner: String,
}

impl fmt::Debug for LockBuilder {
    /// Omits the key, because keys and values stay out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockBuilder")
            .field("keyspace", &self.keyspace)
            .field("lease", &self.lease)
            .finish_non_exhaustive()
    }
}

impl LockBuilder {
    /// Sets how long the lock stays taken after its last renewal. The default is 10 s, and the
    /// minimum is [`TTL_MIN`].
    ///
    /// A shorter lease frees the lock of a crashed holder sooner. A longer lease survives longer
    /// outages.
    pub fn lease(mut self, lease: Duration) -> LockBuilder {
        self.lease = lease;
        self
    }

    /// Sets a description of the holder, such as a host name. It is stored in the register for
    /// people to read.
    pub fn owner(mut self, owner: impl Into<String>) -> LockBuilder {
        self.owner = owner.into();
        self
    }

    /// Tries to take the lock until `wait` has passed. With a `wait` of zero, it tries once.
    ///
    /// Returns `None` if another holder has the lock. Waiting clients are not served in order, and
    /// the lock is not reentrant. The last attempt can end after `wait`, by a few deadlines of
    /// the client. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Temporary errors and unknown outcomes are retried until `wait` has passed, and then the last
    /// one is returned. Other errors are returned immediately. After an error, the caller does not
    /// hold the lock.
    pub async fn acquire(self, wait: Duration) -> Result<Option<Lock>, Error> {
        if self.lease < TTL_MIN {
            let error = Error::invalid("the lease must be at least 1 s").with_field("lease");
            return Err(self.name_in(error));
        }
        let began = Instant::now();
        let value = format!(
            "hansa-lock/1 {:032x} {}",
            rand::random::<u128>(),
            self.owner
        );
        let mut claim = Claim {
            register: Arc::new(Register {
                options: self,
                value: value.into(),
            }),
            runtime: Handle::current(),
            may_be_stored: false,
        };
        let [mut pause, longest] = PAUSE;
        let mut was_taken = false;
        loop {
            let is_last = began.elapsed() >= wait;
            let outcome = match claim.attempt(was_taken, is_last).await {
                Ok(Some((fence, sent))) => return Ok(Some(Lock::start(claim, fence, sent))),
                Ok(None) => Ok(None),
                Err(error) if error.kind() == ErrorKind::Conflict => Ok(None),
                Err(error) => Err(claim.register.options.name_in(error)),
            };
            was_taken |= outcome.is_ok();
            if is_last || outcome.as_ref().is_err_and(|it| !is_temporary(it)) {
                return outcome;
            }
            let left = wait.saturating_sub(began.elapsed());
            // Only the last attempt confirms that the lock is taken.
            if left.is_zero() && outcome.is_err() {
                return outcome;
            }
            sleep(pause.mul_f64(0.5 + rand::random::<f64>() / 2.0).min(left)).await;
            pause = (pause * 2).min(longest);
        }
    }

    fn name_in(&self, error: Error) -> Error {
        error.in_lock(&self.keyspace, &self.key.partition)
    }
}

fn is_temporary(error: &Error) -> bool {
    use ErrorKind::{Indeterminate, Overloaded, Unavailable, Unreachable};
    matches!(
        error.kind(),
        Indeterminate | Overloaded | Unavailable | Unreachable
    )
}

/// A lock's register, and the value that identifies one holder.
struct Register {
    options: LockBuilder,
    value: Bytes,
}

impl Register {
    fn is_ours(&self) -> Expect {
        Expect::Value(self.value.clone())
    }

    /// Whether a read at this level finds the value of another holder.
    async fn is_taken(&self, level: Consistency) -> Result<bool, Error> {
        let lock = &self.options;
        let read = lock.client.get(&lock.keyspace, lock.key.clone());
        let found = read.level(level).await?.found;
        Ok(found.value.is_some() && found.bytes() != Some(&self.value))
    }

    /// Stores the holder's value for one lease if the condition holds.
    async fn write(&self, expect: Expect, time: Duration) -> Result<Fenced<Written>, Error> {
        let LockBuilder {
            client,
            keyspace,
            key,
            lease,
            ..
        } = &self.options;
        let call = client.cas(keyspace, key.clone(), expect, Some(self.value.clone()));
        let call = call.ttl(*lease).deadline(time.min(DEADLINE_MAX));
        call.fenced().await
    }

    /// Deletes the register if it still has the holder's value. Returns whether it had.
    async fn release(&self) -> Result<bool, Error> {
        let LockBuilder {
            client,
            keyspace,
            key,
            ..
        } = &self.options;
        match client
            .cas(keyspace, key.clone(), self.is_ours(), None)
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
            Err(error) => Err(self.options.name_in(error)),
        }
    }
}

/// One client's attempts to hold a register. Dropping it releases the register in the background.
struct Claim {
    register: Arc<Register>,
    runtime: Handle,
    /// Whether the register may have this client's value, now or after a delayed write.
    may_be_stored: bool,
}

impl Claim {
    /// Tries once to take the lock. Returns `None` if a read shows that the lock is taken.
    ///
    /// Even a write whose condition fails competes with the holder's renewals, so a waiter polls its local replica instead. That
    /// replica may be out of date, so a strong read confirms that the lock has become free, or that it is still taken at the end.
    async fn attempt(
        &mut self,
        was_taken: bool,
        is_last: bool,
    ) -> Result<Option<(u64, Instant)>, Error> {
        let lock = &self.register;
        // The strong requests below report any error that matters.
        let seems_taken = lock.is_taken(Consistency::Eventual).await.unwrap_or(false);
        if seems_taken && !is_last {
            return Ok(None);
        }
        if (seems_taken || was_taken) && lock.is_taken(Consistency::Strong).await? {
            return Ok(None);
        }
        self.take().await.map(Some)
    }

    /// Writes the register if it is free. Returns the fencing number, and the time before the successful write was sent.
    async fn take(&mut self) -> Result<(u64, Instant), Error> {
        let error = match self.write(Expect::Absent).await {
            Err(error) if error.kind() == ErrorKind::Conflict => error,
            other => return other,
        };
        let value = &self.register.value;
        let may_be_ours = error.current().is_none_or(|it| it.bytes() == Some(value));
        if !(self.may_be_stored && may_be_ours) {
            return Err(error);
        }
        // An earlier attempt may have been applied at an unknown time. Only another write starts a known lease.
        let expect = self.register.is_ours();
        self.write(expect).await
    }

    async fn write(&mut self, expect: Expect) -> Result<(u64, Instant), Error> {
        let options = &self.register.options;
        let usable = usable_part(options.lease);
        let time = options.client.deadline().min(usable);
        // The future may be dropped while the write is in flight.
        let was_stored = std::mem::replace(&mut self.may_be_stored, true);
        let sent = Instant::now();
        let written = self.register.write(expect, time).await;
        match written.map(|it| (it.fence, it.reply.etag)) {
            Ok((Some(fence), _)) if sent.elapsed() < usable => Ok((fence, sent)),
            Ok((Some(_), _)) => Err(Error::new(
                ErrorKind::Unavailable,
                Applied::Maybe,
                "DEADLINE_EXCEEDED",
                "the lease ran out before the reply arrived: use a longer lease",
            )),
            // Under a unique index, a retried write has no version. The next attempt gets one by renewing.
            Ok((None, etag)) if etag.is_empty() => Err(Error::new(
                ErrorKind::Indeterminate,
                Applied::Maybe,
                "UNKNOWN_OUTCOME",
                "the reply with the fencing number was lost, so the lock is being released: try again",
            )),
            Ok((None, _)) => Err(Error::new(
                ErrorKind::Invalid,
                Applied::Maybe,
                "NOT_SERVED",
                "the node returned no fencing number, so the lock is being released: use a \
                 register keyspace",
            )),
            Err(error) => {
                self.may_be_stored = was_stored || error.applied() == Applied::Maybe;
                Err(error)
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.may_be_stored {
            let register = Arc::clone(&self.register);
            self.runtime.spawn(async move {
                if let Err(error) = register.release().await {
                    tracing::debug!(%error, "cannot release a lock; its lease will run out");
                }
            });
        }
    }
}

/// A lock that this client holds. A background task renews its lease.
///
/// A process can be paused just after it has checked [`is_held`](Lock::is_held), and clocks can
/// jump. The lease alone therefore cannot protect an external resource. Send the
/// [`fence`](Lock::fence) with each request, and make the resource reject lower numbers.
///
/// Dropping the lock releases it in the background. Call [`release`](Lock::release) to wait for
/// that, for example before the process exits.
#[must_use = "dropping the lock releases it"]
#[non_exhaustive]
pub struct Lock {
    claim: Claim,
    fence: u64,
    lease: Arc<Lease>,
    renewal: AbortHandle,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("fence", &self.fence)
            .field("is_held", &self.is_held())
            .finish_non_exhaustive()
    }
}

impl Lock {
    fn start(claim: Claim, fence: u64, sent: Instant) -> Lock {
        let register = Arc::clone(&claim.register);
        let lease = Arc::new(Lease::new(register.options.lease, sent));
        let renew = move |time| {
            let register = Arc::clone(&register);
            async move { register.write(register.is_ours(), time).await.map(drop) }
        };
        let renewal = claim.runtime.spawn(Arc::clone(&lease).keep(sent, renew));
        Lock {
            claim,
            fence,
            lease,
            renewal: renewal.abort_handle(),
        }
    }

    /// Returns the fencing number. It is greater than that of every earlier holder of this lock,
    /// and does not change when the lease is renewed.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Returns whether the lease is still valid. Once this is false, it stays false.
    pub fn is_held(&self) -> bool {
        self.lease.valid_until().is_some()
    }

    /// Waits until the lock is lost, because the lease was not renewed in time or the register was
    /// changed. This method is cancel safe.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Releases the lock. Releasing a lost lock succeeds and does not affect its new holder.
    ///
    /// # Errors
    ///
    /// Fails if the register could not be deleted. The lease is no longer renewed, so the lock
    /// becomes free when the lease runs out.
    pub async fn release(mut self) -> Result<(), Error> {
        self.delete().await.map(drop)
    }

    /// Runs `work` while the lock is held, and then releases the lock. If the lock is lost, `work` is
    /// dropped at its next `await`.
    ///
    /// If the release fails, the lock becomes free when its lease runs out, and this method only logs
    /// a warning.
    ///
    /// # Errors
    ///
    /// Fails with `LOCK_LOST` if the lock was lost before `work` ended. Another client may then have
    /// held the lock during part of the work.
    pub async fn run<T>(mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        let output = tokio::select! {
            biased;
            () = self.lost() => None,
            output = work => Some(output),
        };
        let output = output.filter(|_| self.is_held());
        let was_ours = self.delete().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot release a lock; its lease will run out");
            true
        });
        output.filter(|_| was_ours).ok_or_else(|| {
            let why = "the lock was lost before the protected work ended, so another client may have held it \
                       meanwhile: check the results of the work, or use a longer lease";
            let error = Error::new(ErrorKind::Conflict, Applied::Maybe, "LOCK_LOST", why);
            self.claim.register.options.name_in(error)
        })
    }

    /// Stops renewing and deletes the register. Returns whether it still had this holder's value.
    async fn delete(&mut self) -> Result<bool, Error> {
        self.renewal.abort();
        let released = self.claim.register.release().await;
        self.claim.may_be_stored = false;
        released
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}
