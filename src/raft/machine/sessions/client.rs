//! The client's side of a session, which numbers its commands.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_rpc::msg::{IdemKey, Sequencer};

/// A session that is opened on demand, and again after it has expired.
#[derive(Debug, Default)]
pub struct ClientSession {
    current: Mutex<Option<Arc<Mutex<Sequencer>>>>,
    /// Lets concurrent commands share the session that the first one opens.
    opening: tokio::sync::Mutex<()>,
}

/// A command's sequence number. Dropping the ticket lets the replicas forget the response.
#[derive(Debug)]
pub struct Ticket {
    session: Arc<Mutex<Sequencer>>,
    /// What each attempt of the command carries.
    pub key: IdemKey,
}

impl ClientSession {
    /// Numbers a command, if there is a session.
    pub fn try_ticket(&self) -> Option<Ticket> {
        lock(&self.current).clone().map(Ticket::new)
    }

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
        if let Some(ticket) = self.try_ticket() {
            return Ok(ticket);
        }
        let _turn = self.opening.lock().await;
        if let Some(ticket) = self.try_ticket() {
            return Ok(ticket);
        }
        let session = Arc::new(Mutex::new(Sequencer::new(open.await?)));
        *lock(&self.current) = Some(session.clone());
        Ok(Ticket::new(session))
    }

    /// Forgets the session of this ticket, unless another has replaced it. The command may then be
    /// repeated with a new ticket.
    ///
    /// # Errors
    /// If an attempt may have been applied, because no session could tell a repetition from it.
    pub fn on_expired(&self, ticket: Ticket, maybe_applied: bool) -> Result<(), String> {
        lock(&self.current).take_if(|current| Arc::ptr_eq(current, &ticket.session));
        match maybe_applied {
            true => Err("the session has expired".into()),
            false => Ok(()),
        }
    }
}

impl Ticket {
    fn new(session: Arc<Mutex<Sequencer>>) -> Self {
        let key = lock(&session).next_key();
        Ticket { session, key }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        lock(&self.session).on_response(&self.key);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
