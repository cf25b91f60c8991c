//! Locks a mutex and ignores poisoning, so that a panic in one thread does not spread. Use it only for data that is
//! valid at every moment.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
