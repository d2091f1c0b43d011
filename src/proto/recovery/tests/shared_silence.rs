//! Connections that leave the probing of a silent peer to others.

use super::*;

/// Returns six connections to one peer, after their first timeout. The last two are waiting.
fn timed_out() -> [Script; 6] {
    let peer = SharedPeer::new(None);
    std::array::from_fn(|index| {
        let mut script = Script::with_rtt(10);
        *script.recovery.shared_peer() = Some(peer.clone());
        script.send(at(100), 1);
        assert_eq!(script.recovery.ask_to_probe(at(140)).is_some(), index >= 4);
        script
    })
}

#[test]
fn later_timeout_of_a_moved_connection_does_not_delay_the_trials_of_others() {
    let [mut moved, mut next, .., mut waiting] = timed_out();
    moved.ack(at(1_140), &[0..=0]);
    moved.recovery.share_move(at(1_140));
    moved.send(at(1_141), 1);
    next.recovery.share_move(at(1_150));
    moved.recovery.ask_to_probe(at(1_180));
    moved.ack(at(1_190), &[1..=1]);
    let wait = waiting.recovery.ask_to_probe(at(1_200));
    assert!(matches!(wait, Some(Wait::Moved)), "{wait:?}");
}

#[test]
fn connection_whose_wait_ended_just_before_a_move_follows_it() {
    let [mut moved, .., mut waiting] = timed_out();
    moved.ack(at(1_140), &[0..=0]);
    let mut ask = |now| waiting.recovery.ask_to_probe(at(now));
    assert!(matches!(ask(1_140), Some(Wait::Over)));
    moved.recovery.share_move(at(1_140));
    assert!(matches!(ask(1_250), Some(Wait::Moved)));
    assert!(ask(1_300).is_none());
}
