//! Tests a receiver that advertises less than its receive window.

use super::*;
use crate::stream::SendCredit;
use crate::wire::{Offset, Window};

const UPLOAD: usize = 200_000;

fn uploading(limit: u64) -> Pair {
    let mut pair = Pair::open(Config::new());
    assert_eq!(pair.client.write(&bytes_of(1, 0, UPLOAD)), Ok(UPLOAD));
    pair.server().limit_inflow(Some(limit));
    pair.run_for(Duration::from_secs(5));
    pair
}

#[test]
fn receive_limit_blocks_sender_until_raised_or_lifted() {
    let mut pair = uploading(60_000);
    assert_eq!(pair.client.sent(), 60_000);
    // The sender's window probes have backed off, so any progress now must come from the receiver's
    // window update.
    pair.server().limit_inflow(Some(120_000));
    pair.run_for(Duration::from_millis(200));
    // The sender holds back a remainder that would not fill a packet.
    assert_eq!((120_000 - pair.client.sent()) / pair.client.mss(), 0);
    pair.server().limit_inflow(None);
    pair.run_for(Duration::from_millis(200));
    assert_eq!(read_all(pair.server()), bytes_of(1, 0, UPLOAD));
}

#[test]
fn first_flight_is_accepted_even_beyond_receive_limit() {
    let mut pair = uploading(1);
    let sent = usize::try_from(pair.client.sent()).unwrap();
    assert!((2..30_000).contains(&sent), "the first flight: {sent}");
    assert_eq!(pair.client.info(pair.now).bytes_retransmitted, 0);
    assert_eq!(read_all(pair.server()), bytes_of(1, 0, sent));
}

#[test]
fn reordered_ack_does_not_shrink_send_window() {
    let mut credit = SendCredit::new(Window::new(0));
    credit.update(Offset::new(500), Window::new(1_000));
    for stale in [400, 500] {
        credit.withdraw(Offset::new(stale), Window::new(0));
        assert_eq!(credit.limit(), Offset::new(1_500));
    }
    credit.withdraw(Offset::new(501), Window::new(9));
    assert_eq!(credit.limit(), Offset::new(510));
}
