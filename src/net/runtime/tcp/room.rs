//! Decides whether an address may accept another link, and which unauthenticated one it replaces.
//!
//! Until a link is old enough to evict, the new one waits in the kernel, so that a burst of honest
//! clients gets through.

use std::time::Duration;

use aqueduct_proto::limits::TCP_PENDING_LIFE;
use aqueduct_proto::time::Time;

use super::Links;
use crate::runtime::sys::{Token, lock};

/// The age for eviction while pending links alone reach the limit.
const AGE_IF_PENDING: Duration = Duration::from_millis(500);
/// The same with TLS handshakes, which take both sides longer, if none has completed in this time.
const AGE_IF_STALLED: Duration = Duration::from_secs(2);
/// The same while handshakes complete, and so free their places by themselves.
const AGE_IN_BURST: Duration = Duration::from_secs(10);

pub(super) enum Room<'a> {
    Free,
    /// The new link must replace this one.
    InPlaceOf(&'a Links, Token),
    Full,
}

impl<'a> Room<'a> {
    /// Compares the unauthenticated links in all shards of an address with `limit`.
    pub(super) fn find(shards: &[&'a Links], limit: usize, now: Time) -> Self {
        let (mut pending, mut handshakes, mut latest, mut oldest) = (0, 0, None, Vec::new());
        for links in shards {
            let table = lock(&links.table);
            pending += table.pending.len();
            handshakes += table.handshakes.len();
            latest = latest.max(table.authenticated_at);
            // Pending links are sorted by the end of their life, so shift the others to match.
            let handshake = (table.handshakes.first()).map(|it| (it.0 + TCP_PENDING_LIFE, it.1));
            let firsts = table.pending.first().copied().into_iter().chain(handshake);
            oldest.extend(firsts.map(|it| (it, *links)));
        }
        let age = match latest {
            _ if pending + handshakes < limit => return Room::Free,
            _ if pending >= limit => AGE_IF_PENDING,
            Some(at) if now < at + AGE_IF_STALLED => AGE_IN_BURST,
            _ => AGE_IF_STALLED,
        };
        match oldest.into_iter().min_by_key(|it| it.0) {
            Some(((at, token), links)) if at + age <= now + TCP_PENDING_LIFE => {
                Room::InPlaceOf(links, token)
            }
            _ => Room::Full,
        }
    }
}

#[cfg(all(test, not(model)))]
mod tests {
    use super::*;

    #[test]
    fn new_links_wait_while_handshakes_complete() {
        let (links, at) = (Links::default(), Time::from_millis);
        lock(&links.table).handshakes.insert((at(0), Token(1)));
        lock(&links.table)
            .pending
            .insert((at(1) + TCP_PENDING_LIFE, Token(2)));
        let room = |now| Room::find(&[&links], 2, at(now));
        assert!(matches!(room(1_999), Room::Full));
        assert!(matches!(room(2_000), Room::InPlaceOf(_, Token(1))));
        lock(&links.table).authenticated_at = Some(at(9_000));
        assert!(matches!(room(9_999), Room::Full));
        assert!(matches!(room(10_000), Room::InPlaceOf(_, Token(1))));
    }
}
