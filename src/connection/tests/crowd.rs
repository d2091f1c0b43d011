//! The send buffer of a connection that takes turns with others.

use super::*;

const TURN: usize = 256 << 10;
const BUFFER: usize = 1 << 20;

fn is_told_to_write(connection: &mut Connection) -> bool {
    std::iter::from_fn(|| connection.poll_event()).any(|event| event == Event::Writable)
}

#[test]
fn a_crowd_leaves_a_writer_one_turn_and_its_end_the_rest() {
    let mut client = Pair::open(Config::new()).client;
    let data = bytes_of(1, 0, 2 * BUFFER);
    client.set_crowd(Crowd::Pass);
    assert!(!client.is_crowded(), "it never had to wait");
    client.set_crowd(Crowd::Wait);
    assert_eq!(client.write(&data), Ok(TURN));
    for crowd in [Crowd::Turn, Crowd::Pass, Crowd::Wait] {
        client.set_crowd(crowd);
        assert_eq!(client.write(&data[TURN..]), Err(WriteError::Blocked));
        assert!(!is_told_to_write(&mut client));
    }
    let limit = client.write_limit();
    client.set_crowd(Crowd::None);
    assert!(
        client.write_limit() > limit,
        "a task tries again only if it has moved"
    );
    assert!(is_told_to_write(&mut client));
    assert_eq!(client.write(&data[TURN..]), Ok(BUFFER - TURN));
}

#[test]
fn a_peer_that_does_not_read_leaves_the_whole_buffer_in_a_crowd_too() {
    let mut pair = Pair::open(Config::new());
    let (data, mut written) = (bytes_of(1, 0, BUFFER), 0);
    for _ in 0..4 {
        pair.client.set_crowd(Crowd::Turn);
        written += pair.client.write(&data[written..]).unwrap_or(0);
        pair.run_for(Duration::from_millis(500));
    }
    assert_eq!(written, BUFFER);
}

#[test]
fn a_buffer_of_a_fixed_size_keeps_it() {
    let mut client = Pair::open(Config::new().with_send_buffer(BUFFER)).client;
    client.set_crowd(Crowd::Wait);
    assert_eq!(client.write(&bytes_of(1, 0, BUFFER)), Ok(BUFFER));
}
