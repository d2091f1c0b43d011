//! Keeps a [`Notifier`] in step with a connection or an accept queue.

use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

use mio::{Interest, Registry, Token};

use super::notifier::Notifier;
use crate::runtime::sys::lock;

/// Something whose readiness a notifier shows.
pub(super) trait Subject: Send + 'static {
    /// Shows the present state, and registers `waker` for the next change. It must wake no waker.
    fn show(&mut self, notifier: &mut Notifier, waker: &Waker);
}

/// Its lock comes before that of the subject, which wakes wakers only after releasing its own.
pub(super) struct Mirror<S>(Arc<Shared<S>>);

/// The subject holds this as its waker. Dropping the mirror empties it, which ends that cycle.
struct Shared<S>(Mutex<Option<(S, Notifier)>>);

impl<S: Subject> Mirror<S> {
    pub(super) fn new(subject: S, notifier: Notifier) -> Self {
        let mirror = Mirror(Arc::new(Shared(Mutex::new(Some((subject, notifier))))));
        mirror.update();
        mirror
    }

    pub(super) fn update(&self) {
        self.0.wake_by_ref();
    }

    /// Makes sure that an event follows a write that did not fit, even if there is room by now.
    pub(super) fn on_full(&self) {
        if let Some((_, notifier)) = &mut *lock(&self.0.0) {
            notifier.set_writable(false);
        }
        self.update();
    }

    pub(super) fn register(
        &self,
        registry: &Registry,
        wanted: Option<(Token, Interest)>,
    ) -> io::Result<()> {
        let mut shared = lock(&self.0.0);
        let (_, notifier) = shared.as_mut().expect("only the drop empties it");
        notifier.register(registry, wanted)
    }
}

impl<S> Drop for Mirror<S> {
    fn drop(&mut self) {
        let parts = lock(&self.0.0).take();
        drop(parts);
    }
}

impl<S: Subject> Wake for Shared<S> {
    fn wake(self: Arc<Self>) {
        if let Some((subject, notifier)) = &mut *lock(&self.0) {
            subject.show(notifier, &self.clone().into());
        }
    }
}
