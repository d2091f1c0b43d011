//! The node addresses that a client knows, and the order in which it tries them.

use std::collections::VecDeque;

/// The maximum number of addresses that are kept in addition to the seed addresses, which the
/// application supplied.
pub(super) const LEARNED_MAX: usize = 64;

/// The seed addresses, which are never removed, and the addresses learned from member lists and
/// leader redirects.
#[derive(Debug)]
pub(super) struct Addresses {
    seeds: Vec<String>,
    /// All addresses, in the order in which they are tried.
    order: VecDeque<String>,
}

impl Addresses {
    pub(super) fn new(seeds: Vec<String>) -> Self {
        let order = seeds.clone().into();
        Addresses { seeds, order }
    }

    /// Returns the address to try next.
    pub(super) fn current(&self) -> Option<String> {
        self.order.front().cloned()
    }

    pub(super) fn contains(&self, address: &str) -> bool {
        self.order.iter().any(|known| known == address)
    }

    pub(super) fn all(&self) -> Vec<String> {
        self.order.clone().into()
    }

    pub(super) fn others(&self, except: &str) -> Vec<String> {
        let others = self.order.iter().filter(|address| *address != except);
        others.cloned().collect()
    }

    /// Moves on after a failure at `address`: to `next` if that is given, or else to the following
    /// address.
    pub(super) fn fail_over(&mut self, address: &str, next: Option<String>) {
        if let Some(next) = next {
            let at = self.add(&next);
            self.order.rotate_left(at);
        } else if self.order.front().is_some_and(|current| current == address) {
            // Rotate only if the failed address is still first, because a concurrent call may
            // already have moved on to the next address.
            self.order.rotate_left(1);
        }
    }

    /// Adds an address if it is new, and returns its position. If the list is full, this evicts
    /// another learned address.
    pub(super) fn add(&mut self, address: &str) -> usize {
        if let Some(at) = self.order.iter().position(|known| known == address) {
            return at;
        }
        let is_full = self.order.len() >= self.seeds.len() + LEARNED_MAX;
        let last = self.order.iter().rposition(|it| !self.seeds.contains(it));
        if let Some(last) = last.filter(|_| is_full) {
            self.order.remove(last);
        }
        self.order.push_back(address.to_owned());
        self.order.len() - 1
    }

    /// Removes the learned addresses that no longer belong to members.
    pub(super) fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.order
            .retain(|it| self.seeds.contains(it) || is_member(it));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learned_addresses_are_removed_but_seeds_stay() {
        let mut known = Addresses::new(vec!["a".into(), "b".into()]);
        known.add("c");
        known.fail_over("a", Some("d".into()));
        known.fail_over("a", None);
        assert_eq!(known.order, ["d", "a", "b", "c"]);
        known.retain(|it| it == "d");
        known.fail_over("d", None);
        assert_eq!(known.order, ["a", "b", "d"]);
    }

    #[test]
    fn leader_redirect_is_followed_when_address_list_is_full() {
        let mut known = Addresses::new(vec!["seed".into()]);
        for leader in (0..3 * LEARNED_MAX).map(|number| number.to_string()) {
            known.fail_over("", Some(leader.clone()));
            assert_eq!(known.current(), Some(leader));
        }
        assert_eq!(known.order.len(), 1 + LEARNED_MAX);
        assert_eq!(known.others("seed").len(), LEARNED_MAX);
    }
}
