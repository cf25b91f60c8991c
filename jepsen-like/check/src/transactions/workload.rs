//! The seeded generators of the list-append and bank workloads.

use std::ops::Range;

use super::history::{Access, Body, Transfer};
use crate::random::Random;

/// The largest number of keys in a list-append transaction.
const KEYS_MAX: u64 = 4;

/// Generates list-append transactions. All clients share one generator, so that elements are unique.
#[derive(Debug)]
pub struct ListWorkload {
    random: Random,
    active: Vec<ActiveKey>,
    appends_per_key: u64,
    next_key: u64,
    last_element: u64,
}

#[derive(Debug)]
struct ActiveKey {
    key: u64,
    appends: u64,
}

impl ListWorkload {
    /// Uses `active_keys` keys at a time. A new key replaces a key after `appends_per_key` appends, which keeps lists short.
    #[must_use]
    pub fn new(seed: u64, active_keys: u64, appends_per_key: u64) -> ListWorkload {
        let keys = 0..active_keys.max(1);
        ListWorkload {
            random: Random::new(seed),
            next_key: keys.end,
            active: keys.map(|key| ActiveKey { key, appends: 0 }).collect(),
            appends_per_key,
            last_element: 0,
        }
    }

    /// Returns a transaction on one to four different keys.
    pub fn transaction(&mut self) -> Vec<Access> {
        let most = KEYS_MAX.min(self.active.len() as u64);
        let count = self.random.between(1, most) as usize;
        (0..count).map(|taken| self.access(taken)).collect()
    }

    /// Returns one read or append, for a plain strong operation.
    pub fn single(&mut self) -> Access {
        self.access(0)
    }

    /// Returns all keys so far.
    #[must_use]
    pub fn keys(&self) -> Range<u64> {
        0..self.next_key
    }

    /// Picks an active key other than the first `taken`, and moves it behind them.
    fn access(&mut self, taken: usize) -> Access {
        let offset = self.random.below((self.active.len() - taken) as u64);
        self.active.swap(taken, taken + offset as usize);
        let active = &mut self.active[taken];
        if active.appends >= self.appends_per_key {
            (active.key, active.appends) = (self.next_key, 0);
            self.next_key += 1;
        }
        let appends = self.random.chance(500);
        if appends {
            active.appends += 1;
            self.last_element += 1;
        }
        Access {
            key: active.key,
            append: appends.then_some(self.last_element),
            read: None,
        }
    }
}

/// Encodes a list as a register's value, such as `1,2,3`.
#[must_use]
pub fn encode_list(list: &[u64]) -> Vec<u8> {
    let elements: Vec<String> = list.iter().map(u64::to_string).collect();
    elements.join(",").into_bytes()
}

/// Decodes the result of [`encode_list`].
#[must_use]
pub fn decode_list(value: &[u8]) -> Option<Vec<u64>> {
    let elements = str::from_utf8(value).ok()?.split_terminator(',');
    elements.map(|it| it.parse().ok()).collect()
}

/// Generates transfers and snapshots.
#[derive(Debug)]
pub struct BankWorkload {
    random: Random,
    accounts: u64,
}

impl BankWorkload {
    /// The balance that the caller must write to every account before the first transaction.
    pub const OPENING_BALANCE: i64 = 100;

    /// The largest transfer. It is large enough that some transfers fail for lack of money.
    const AMOUNT_MAX: u64 = 60;

    /// Uses the accounts `0..accounts`.
    ///
    /// # Panics
    /// If there are fewer than two accounts.
    #[must_use]
    pub fn new(seed: u64, accounts: u64) -> BankWorkload {
        assert!(accounts >= 2, "a transfer needs two accounts");
        BankWorkload {
            random: Random::new(seed),
            accounts,
        }
    }

    /// Returns the sum of all balances.
    #[must_use]
    pub fn total(&self) -> i64 {
        self.accounts as i64 * Self::OPENING_BALANCE
    }

    /// Returns a transfer between two different accounts.
    pub fn transfer(&mut self) -> Transfer {
        let from = self.random.below(self.accounts);
        Transfer {
            from,
            to: (from + self.random.between(1, self.accounts - 1)) % self.accounts,
            amount: self.random.between(1, Self::AMOUNT_MAX) as i64,
        }
    }

    /// Returns a transfer or, in one of four cases, a snapshot without balances.
    pub fn transaction(&mut self) -> Body {
        match self.random.chance(250) {
            true => Body::Snapshot {
                total: self.total(),
                balances: Vec::new(),
            },
            false => Body::Transfer(self.transfer()),
        }
    }
}
