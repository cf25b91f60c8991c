//! Resolves credentials to a user under the access rules. [`Principal::check`] is the only function that decides whether
//! the rules allow a request, and [`Principal::fields`] gives the fields to which they limit it.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use hansa_certs::names::label;
use hansa_consistency::clock::Now;
use hansa_consistency::key::RegionId;

use super::credentials::{Credentials, Who};
use super::fields::Fields;
use super::grant::{KeyPrefixes, Need, Verb};
use super::rules::{ANONYMOUS, ROOT, Rules, User};
use super::{Access, KnownRules};
use crate::driver::{Caller, Holder};
use crate::limits::{OVERLAP_LEAST, RATE_BURST};
use crate::settings::Names;

static ANONYMOUS_NAME: LazyLock<Arc<str>> = LazyLock::new(|| ANONYMOUS.into());

const AUTHENTICATION_ADVICE: &str = "authentication is required; present a certificate (create it with \
     `hansa certs user`, then set HANSA_CERTS and HANSA_USER) or a token (create it with `hansa \
     access token`, then set HANSA_TOKEN)";

/// The region of a caller whose configured region is unknown. No topology has a region with this number.
const NO_REGION: RegionId = RegionId(u8::MAX);

/// The reason why a caller is rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Denial {
    /// The caller is not authenticated. Holds the advice for the error message.
    Unauthenticated(&'static str),
    /// No grant covers the request. Holds the error message.
    NotGranted(String),
    /// This node does not know the rules.
    Unknown,
    /// The user's `offline` setting limits how long ago a majority of regions last confirmed this node's rules, and the limit is exceeded.
    Unconfirmed,
    /// The rules place the user in a region that this node's topology does not have. Holds the region's name.
    UnknownRegion(String),
    /// The user has exceeded its rate limit. Holds the time to wait.
    Limited(Duration),
}

/// The rules, with indexes that find a user by the name in a certificate or by a token.
pub(super) struct Users {
    pub(super) rules: Rules,
    pub(super) shortest_offline: Option<Duration>,
    /// The names of the users with a `download` or `upload` grant, in order.
    pub(super) site_names: Vec<String>,
    accounts: Vec<Account>,
    by_label: HashMap<String, usize>,
    /// Maps the SHA-256 of a token, or the ID of an access key, to the index of its account and its expiry time.
    by_token: HashMap<String, (usize, u64)>,
}

/// The state of one user on this node.
struct Account {
    name: Arc<str>,
    user: User,
    offline: Option<Duration>,
    purpose: Option<Arc<str>>,
    /// Whether a grant of the user has `fields`. The requests of other users skip all checks of fields.
    has_field_grants: bool,
    /// Selects the queue in which the user's requests wait. All connections of the user share that queue.
    caller: Caller,
    /// The state of the rate limiter (generic cell rate algorithm): the time up to which the user's rate is used up, in nanoseconds
    /// on the monotonic clock.
    used_until: AtomicU64,
}

impl Users {
    pub(super) fn of(rules: Rules) -> Users {
        let (mut accounts, mut by_label, mut by_token) =
            (Vec::new(), HashMap::new(), HashMap::new());
        for (at, (name, user)) in rules.users.iter().enumerate() {
            by_label.insert(label(name), at);
            by_token.extend(
                user.tokens
                    .iter()
                    .map(|it| (it.sha256.clone(), (at, it.until))),
            );
            by_token.extend(user.keys.iter().map(|it| (it.id.clone(), (at, it.until))));
            accounts.push(Account {
                name: name.as_str().into(),
                user: user.clone(),
                offline: user.offline(),
                purpose: user.purpose.as_deref().map(Arc::from),
                has_field_grants: rules.grants_of(user).any(|it| it.fields.is_some()),
                caller: Caller::fresh(),
                used_until: AtomicU64::new(0),
            });
        }
        let shortest_offline = accounts.iter().filter_map(|it| it.offline).min();
        Users {
            site_names: rules.site_names(),
            rules,
            shortest_offline,
            accounts,
            by_label,
            by_token,
        }
    }

    pub(super) fn deny(&self, shown: &Credentials) -> bool {
        shown
            .fingerprint
            .as_deref()
            .is_some_and(|it| self.rules.denied.contains(it))
    }

    /// The rights that these credentials give. A token takes precedence over a certificate.
    fn rights(self: &Arc<Users>, shown: &Credentials, now: Now) -> Rights {
        let unknown = |advice| Rights::Refused(Denial::Unauthenticated(advice));
        let named = |label: &str| {
            self.by_label
                .get(label)
                .map_or(Rights::None, |at| Rights::Of(Arc::clone(self), *at))
        };
        match (shown.token.as_deref(), &shown.who) {
            _ if self.deny(shown) => unknown(
                "the access rules deny this certificate; request a new certificate from an \
                 administrator",
            ),
            (Some(_), _) if shown.is_remote_plaintext => unknown(
                "the token was sent over the network without TLS and may have been exposed; \
                 revoke it, create a new token, and connect with https",
            ),
            (Some(token), _) => match self.by_token.get(token) {
                Some((at, until)) if now.wall_ms / 1000 < *until => {
                    Rights::Of(Arc::clone(self), *at)
                }
                Some(_) => {
                    unknown("the token has expired; create a new token with `hansa access token`")
                }
                None => unknown(
                    "this node does not know the token, or the token was revoked; create a new \
                     token with `hansa access token`",
                ),
            },
            (None, who) if is_root(who) => Rights::All,
            (None, Who::User(label)) => named(label),
            (None, _) => named(ANONYMOUS),
        }
    }
}

/// Whether the caller is `root`, the user with all permissions. A node also counts as `root`, because the holder of a node's key could
/// forge that node's messages anyway.
fn is_root(who: &Who) -> bool {
    matches!(who, Who::Node(_)) || matches!(who, Who::User(name) if **name == *ROOT)
}

#[derive(Clone)]
enum Rights {
    All,
    /// The rights of the account with this index.
    Of(Arc<Users>, usize),
    None,
    Refused(Denial),
}

/// The identified caller of one request.
#[derive(Clone)]
pub(crate) struct Principal {
    /// The caller's name in the audit log.
    pub(crate) name: Arc<str>,
    /// The user's purpose, for the audit log.
    pub(crate) purpose: Option<Arc<str>>,
    /// The caller's region: the user's configured region, or else the region of this node. If the caller is a node, its own region.
    pub(crate) region: RegionId,
    /// Selects the queue in which the caller's requests wait.
    pub(crate) caller: Caller,
    connection: Caller,
    rights: Rights,
}

impl Access {
    /// The secret of an access key that may be used now on this connection.
    pub(crate) fn secret_of(
        &self,
        id: &str,
        connection: &Credentials,
        now: Now,
    ) -> Result<String, Denial> {
        let users = self.users().ok_or(Denial::Unknown)?;
        let keys = users
            .by_token
            .get(id)
            .map(|(at, _)| &users.accounts[*at].user.keys);
        let advice = match keys.and_then(|keys| keys.iter().find(|it| it.id == id)) {
            _ if connection.is_remote_plaintext => {
                "a signed request from another machine requires TLS; connect with https"
            }
            Some(key) if key.secret.is_empty() => return Err(Denial::Unknown),
            Some(key) if now.wall_ms / 1000 < key.until => return Ok(key.secret.clone()),
            Some(_) => "the access key has expired; create a new key with `hansa access key`",
            None => {
                "this node does not know the access key, or the key was revoked; create a new key with `hansa access key`"
            }
        };
        Err(Denial::Unauthenticated(advice))
    }

    /// Identifies the caller with these credentials under the current rules.
    pub(crate) fn identify(&self, shown: &Credentials, now: Now) -> Principal {
        let names = self.names.get();
        let rights = match (&*self.known.borrow(), &shown.who) {
            (_, Who::Node(node))
                if *node != self.node
                    && (!names.takes_part(*node) || shown.is_of_former_holder(&names)) =>
            {
                Rights::Refused(Denial::Unknown)
            }
            (KnownRules::Rules(users), _) if users.rules.version > 0 => users.rights(shown, now),
            (KnownRules::Rules(_), Who::Nobody) => Rights::None,
            (KnownRules::Rules(_), _) | (KnownRules::Nothing, Who::Anybody) => Rights::All,
            (_, who) if is_root(who) && shown.token.is_none() => Rights::All,
            _ => Rights::Refused(Denial::Unknown),
        };
        let (name, beside) = match &shown.who {
            Who::Anybody | Who::Nobody => (Arc::clone(&ANONYMOUS_NAME), self.node),
            Who::User(label) => (Arc::clone(label), self.node),
            Who::Node(node) => (format!("node:{}", names.node_name(*node)).into(), *node),
        };
        let mut principal = Principal {
            name,
            purpose: None,
            region: names.region_of(beside),
            caller: shown.connection,
            connection: shown.connection,
            rights,
        };
        if let Rights::Of(users, at) = &principal.rights {
            let account = &users.accounts[*at];
            principal.name = Arc::clone(&account.name);
            principal.purpose.clone_from(&account.purpose);
            if *account.name != *ANONYMOUS {
                principal.caller = account.caller;
            }
            let is_unconfirmed = account
                .offline
                .is_some_and(|most| self.age(now.monotonic).is_none_or(|age| age > most));
            let region = account.user.caller_region(&names, principal.region);
            principal.region = region.unwrap_or(NO_REGION);
            let denial = match region {
                Ok(_) => is_unconfirmed.then_some(Denial::Unconfirmed),
                Err(name) => Some(Denial::UnknownRegion(name.to_owned())),
            };
            if let Some(denial) = denial {
                principal.rights = Rights::Refused(denial);
            }
        }
        principal
    }
}

impl Principal {
    /// The owner of the share of the memory budget to which the request is charged.
    pub(crate) fn holder(&self) -> Holder {
        Holder::new(self.caller, self.connection)
    }

    /// Checks that the caller has the permission for `need`.
    pub(crate) fn check(&self, names: &Names, need: Need<'_>) -> Result<(), Denial> {
        match &self.rights {
            Rights::All => Ok(()),
            Rights::Of(users, at)
                if users
                    .rules
                    .granting(
                        &self.name,
                        &users.accounts[*at].user,
                        names,
                        self.region,
                        need,
                    )
                    .is_some() =>
            {
                Ok(())
            }
            Rights::Refused(denial) => Err(denial.clone()),
            _ if *self.name == *ANONYMOUS => Err(Denial::Unauthenticated(AUTHENTICATION_ADVICE)),
            _ if need.verb == Verb::Link => Err(Denial::NotGranted(format!(
                "user `{}` has no `download` or `upload` grant that applies from region {}; an \
                 edge site needs such a grant in the hub's access rules",
                self.name,
                names.region_name(self.region)
            ))),
            _ => {
                let (name, verb, from) = (&self.name, need.verb, names.region_name(self.region));
                let rows = need
                    .rows
                    .map(|(id, _)| format!(" on these keys of `{}`", names.keyspace_name(id)));
                let level = need.level.map(|level| format!(" at level {level}"));
                let (rows, level) = (rows.unwrap_or_default(), level.unwrap_or_default());
                Err(Denial::NotGranted(format!(
                    "user `{name}` has no grant that allows `{verb}`{rows}{level} from region \
                     {from}"
                )))
            }
        }
    }

    /// Fails if the caller has no valid credentials. [`Principal::check`] then gives the same error for every request.
    pub(crate) fn authenticate(&self) -> Result<(), Denial> {
        match &self.rights {
            Rights::Refused(denial) => Err(denial.clone()),
            Rights::None if *self.name == *ANONYMOUS => {
                Err(Denial::Unauthenticated(AUTHENTICATION_ADVICE))
            }
            Rights::All | Rights::Of(..) | Rights::None => Ok(()),
        }
    }

    /// Whether any grant of the caller has `fields`.
    pub(crate) fn has_field_grants(&self) -> bool {
        matches!(&self.rights, Rights::Of(users, at) if users.accounts[*at].has_field_grants)
    }

    /// The fields for which the caller has the permission `need`. The set is empty if the caller lacks the permission.
    pub(crate) fn fields(&self, names: &Names, need: Need<'_>) -> Fields<'_> {
        match &self.rights {
            Rights::All => Fields::All,
            Rights::Of(users, at) => {
                let user = &users.accounts[*at].user;
                users
                    .rules
                    .fields(&self.name, user, names, self.region, need)
            }
            Rights::None | Rights::Refused(_) => Fields::Only(BTreeSet::new()),
        }
    }

    /// The key prefixes under which the caller has the permission `need`. The key in `need` is ignored.
    pub(crate) fn key_prefixes(&self, names: &Names, need: Need<'_>) -> KeyPrefixes {
        if matches!(self.rights, Rights::All) {
            return KeyPrefixes::all();
        }
        let mut prefixes = Vec::new();
        if let Some((rules, user)) = self.user() {
            for grant in rules.grants_of(user) {
                let prefix = grant.prefix_for(&self.name).into_owned();
                let under_prefix = Need {
                    verb: need.verb,
                    rows: need.rows.map(|(id, _)| (id, prefix.as_bytes())),
                    level: need.level,
                };
                if grant.covers(&self.name, names, self.region, under_prefix) {
                    prefixes.push(prefix);
                }
            }
        }
        KeyPrefixes(prefixes)
    }

    /// The rules and the caller's entry in them, or `None` if the caller is rejected or is not a user of the rules.
    pub(super) fn user(&self) -> Option<(&Rules, &User)> {
        match &self.rights {
            Rights::Of(users, at) => Some((&users.rules, &users.accounts[*at].user)),
            Rights::All | Rights::None | Rights::Refused(_) => None,
        }
    }

    /// The smallest count that an *overlap* query, which counts the elements that two sets share, may reveal to the caller. The caller's
    /// most permissive grant applies.
    pub(crate) fn min_overlap(&self, names: &Names, need: Need<'_>) -> u32 {
        let Rights::Of(users, at) = &self.rights else {
            return OVERLAP_LEAST;
        };
        let roles = users.accounts[*at].user.roles.iter();
        let grants = roles.filter_map(|it| users.rules.roles.get(it)).flatten();
        let covering = grants.filter(|it| it.covers(&self.name, names, self.region, need));
        let least = covering.map(|it| it.at_least.unwrap_or(OVERLAP_LEAST));
        least.min().unwrap_or(u32::MAX)
    }

    /// The reason why all requests of the caller are rejected, if there is one.
    pub(crate) fn denial(&self) -> Option<&Denial> {
        match &self.rights {
            Rights::Refused(denial) => Some(denial),
            _ => None,
        }
    }

    /// Whether the caller is rejected only because this node does not know the rules.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self.rights, Rights::Refused(Denial::Unknown))
    }

    /// Counts a request against the caller's rate limit. `now` is on the monotonic clock.
    pub(crate) fn spend(&self, now: Duration) -> Result<(), Denial> {
        let Rights::Of(users, at) = &self.rights else {
            return Ok(());
        };
        let account = &users.accounts[*at];
        let Some(cost) = account
            .user
            .rate
            .and_then(|rate| Duration::from_secs(1).checked_div(rate))
        else {
            return Ok(());
        };
        let after = |used| Duration::from_nanos(used).max(now) + cost;
        let spend = |used| (after(used) <= now + RATE_BURST).then(|| after(used).as_nanos() as u64);
        match account
            .used_until
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend)
        {
            Ok(_) => Ok(()),
            Err(used) => Err(Denial::Limited(
                after(used).saturating_sub(now + RATE_BURST),
            )),
        }
    }
}
