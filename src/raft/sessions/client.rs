//! The client's side of a session, which numbers its commands.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_rpc::msg::{IdemKey, Sequencer};

/// A session that is opened on demand, and again after it has expired.
#[derive(Debug, Default)]
pub struct ClientSession(tokio::sync::Mutex<Option<Arc<Mutex<Sequencer>>>>);

/// A command's sequence number. Dropping the ticket lets the replicas forget the response.
#[derive(Debug)]
pub struct Ticket {
    session: Arc<Mutex<Sequencer>>,
    /// What each attempt of the command carries.
    pub key: IdemKey,
}

impl ClientSession {
    /// Numbers a command. Without a session, it first awaits `open` for the ID of a new one.
    ///
    /// # Errors
    /// That of `open`.
    ///
    /// # Cancel safety
    /// As that of `open`.
    pub async fn ticket<E>(
        &self,
        open: impl Future<Output = Result<u128, E>>,
    ) -> Result<Ticket, E> {
        let mut current = self.0.lock().await;
        let session = match &*current {
            Some(session) => session.clone(),
            None => Arc::new(Mutex::new(Sequencer::new(open.await?))),
        };
        let key = lock(current.insert(session.clone())).next_key();
        Ok(Ticket { session, key })
    }

    /// Forgets the session of this ticket, unless another has replaced it.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn on_expired(&self, ticket: Ticket) {
        let mut current = self.0.lock().await;
        current.take_if(|current| Arc::ptr_eq(current, &ticket.session));
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        lock(&self.session).on_response(&self.key);
    }
}

fn lock(session: &Mutex<Sequencer>) -> MutexGuard<'_, Sequencer> {
    session.lock().unwrap_or_else(PoisonError::into_inner)
}
