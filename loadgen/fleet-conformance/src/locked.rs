//! The mutable state of a session.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A value that concurrent requests change through a shared reference. Unlike a `Cell`, it keeps
/// [`super::Session`] `Sync`.
#[derive(Debug, Default)]
pub(super) struct Locked<T>(Mutex<T>);

impl<T> Locked<T> {
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set(&self, value: T) {
        *self.lock() = value;
    }
}

impl<T: Clone> Locked<T> {
    pub(super) fn get(&self) -> T {
        self.lock().clone()
    }
}

impl<T: Clone> Clone for Locked<T> {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.get()))
    }
}
