//! [`Addresses`]: the nodes that a client knows of, and whose turn it is.

use std::collections::VecDeque;

/// Addresses that it has learned, at most.
const LEARNED_MAX: usize = 64;

/// Those that it was told of at first, for ever; members; and leaders that others have named.
#[derive(Debug)]
pub(super) struct Addresses {
    seeds: Vec<String>,
    /// All of them, in the order in which they are asked.
    turns: VecDeque<String>,
}

impl Addresses {
    pub(super) fn new(seeds: Vec<String>) -> Self {
        let turns = seeds.clone().into();
        Addresses { seeds, turns }
    }

    /// Whom to ask now.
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

    /// This node was of no use: ask the one that was named, or the next.
    pub(super) fn turn_from(&mut self, address: &str, next: Option<String>) {
        if let Some(next) = next {
            let at = self.add(&next);
            self.turns.rotate_left(at);
        } else if self.turns.front().is_some_and(|current| current == address) {
            // Another call may have found a better one meanwhile.
            self.turns.rotate_left(1);
        }
    }

    /// Knows this one, too, if need be in place of another that it has learned; how many are asked before it.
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

    /// Forgets what it has learned of nodes that have left.
    pub(super) fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.turns
            .retain(|it| self.seeds.contains(it) || is_member(it));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_come_and_go_and_seeds_stay() {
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
    fn a_leader_that_is_named_is_asked_however_many_were_before() {
        let mut known = Addresses::new(vec!["seed".into()]);
        for leader in (0..3 * LEARNED_MAX).map(|number| number.to_string()) {
            known.turn_from("", Some(leader.clone()));
            assert_eq!(known.current(), Some(leader));
        }
        assert_eq!(known.turns.len(), 1 + LEARNED_MAX);
        assert_eq!(known.others("seed").len(), LEARNED_MAX);
    }
}
