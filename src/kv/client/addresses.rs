//! The node addresses that a client knows, and the order in which it tries them.

use std::collections::VecDeque;

/// The maximum number of addresses that are kept in addition to the seeds.
const LEARNED_MAX: usize = 64;

/// The seed addresses, which are never removed, and the addresses learned from member lists and
/// leader redirects.
#[derive(Debug)]
pub(super) struct Addresses {
    seeds: Vec<String>,
    /// All addresses, in the order in which they are tried.
    turns: VecDeque<String>,
}

impl Addresses {
    pub(super) fn new(seeds: Vec<String>) -> Self {
        let turns = seeds.clone().into();
        Addresses { seeds, turns }
    }

    /// Returns the address to try next.
    pub(super) fn current(&self) -> Option<String> {
        self.turns.front().cloned()
    }

    pub(super) fn all(&self) -> Vec<String> {
        self.turns.clone().into()
    }

    pub(super) fn others(&self, than: &str) -> Vec<String> {
        let others = self.turns.iter().filter(|address| *address != than);
        others.cloned().collect()
    }

    /// Moves on after a failure at `address`: to `next` if that is given, or else to the following
    /// address.
    pub(super) fn turn_from(&mut self, address: &str, next: Option<String>) {
        if let Some(next) = next {
            let at = self.add(&next);
            self.turns.rotate_left(at);
        } else if self.turns.front().is_some_and(|current| current == address) {
            // Rotate only in this case, because a concurrent call may already have moved on.
            self.turns.rotate_left(1);
        }
    }

    /// Adds an address if it is new, and returns its position. If the list is full, this evicts
    /// another learned address.
    pub(super) fn add(&mut self, address: &str) -> usize {
        if let Some(at) = self.turns.iter().position(|known| known == address) {
            return at;
        }
        let is_full = self.turns.len() >= self.seeds.len() + LEARNED_MAX;
        let last = self.turns.iter().rposition(|it| !self.seeds.contains(it));
        if let Some(last) = last.filter(|_| is_full) {
            self.turns.remove(last);
        }
        self.turns.push_back(address.to_owned());
        self.turns.len() - 1
    }

    /// Removes the learned addresses that no longer belong to members.
    pub(super) fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.turns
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
        known.turn_from("a", Some("d".into()));
        known.turn_from("a", None);
        assert_eq!(known.turns, ["d", "a", "b", "c"]);
        known.retain(|it| it == "d");
        known.turn_from("d", None);
        assert_eq!(known.turns, ["a", "b", "d"]);
    }

    #[test]
    fn redirect_is_followed_when_list_is_full() {
        let mut known = Addresses::new(vec!["seed".into()]);
        for leader in (0..3 * LEARNED_MAX).map(|number| number.to_string()) {
            known.turn_from("", Some(leader.clone()));
            assert_eq!(known.current(), Some(leader));
        }
        assert_eq!(known.turns.len(), 1 + LEARNED_MAX);
        assert_eq!(known.others("seed").len(), LEARNED_MAX);
    }
}
