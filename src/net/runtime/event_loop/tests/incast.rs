//! Many senders whose windows add up to far more than the receiver's socket buffer.

use aqueduct_testkit::random::Random;

use super::*;

const UPLOAD: usize = 1 << 20;

struct Outcome {
    lost: u64,
    sent: u64,
    drops: u64,
    /// Whether credit was limited before the first drop.
    had_early_credit: bool,
}

#[test]
fn incast_into_default_socket_buffer_loses_little() {
    let Outcome {
        lost, sent, drops, ..
    } = upload(48);
    assert!(drops > 0, "the first flights must overflow the buffer");
    println!("lost {lost} of {sent} packets");
    assert!(lost * 100 <= sent * 3);
}

#[test]
fn credit_starts_before_an_overflow_unless_senders_are_few() {
    assert!(upload(8).had_early_credit);
    assert!(!upload(2).had_early_credit);
}

fn upload(senders: usize) -> Outcome {
    // In real time, grants would expire whenever a busy host does not run this thread.
    clock::stepped::start();
    let config = Config::default().with_udp_payload_max(1_472);
    let mut server = Host::with_buffer(2, EndpointConfig::default(), 212_992);
    let backlog = Arc::new(Backlog::new(8, Arc::new(config)));
    assert!(server.shard.listen(&backlog));
    let mut clients: Vec<_> = (10..).take(senders).map(Host::new).collect();
    let open = |client| connect(client, &mut server, &backlog);
    let pairs: Vec<_> = clients.iter_mut().map(open).collect();
    let data = Random::new(30).bytes(UPLOAD);
    for [sender, _] in &pairs {
        let written = sender.0.with(|state, _| state.connection().write(&data));
        assert_eq!(written, Ok(UPLOAD));
    }

    let (mut received, mut buffer) = (vec![0; senders], vec![0; UPLOAD]);
    let mut had_early_credit = false;
    while received.iter().any(|len| *len < UPLOAD) {
        // The receiver runs only after every sender has, as on a busy machine.
        clients.iter_mut().for_each(Host::iterate);
        (0..8).for_each(|_| server.iterate());
        had_early_credit |= server.udp.credit.is_active() && server.udp.drops() == 0;
        for ([_, receiver], offset) in pairs.iter().zip(&mut received) {
            let read = (receiver.0).with(|state, _| state.connection().read(&mut buffer));
            let part = &buffer[..read.unwrap_or(0)];
            assert!(data[*offset..].starts_with(part), "wrong data at {offset}");
            *offset += part.len();
        }
    }
    let info = |conn: &OwnedConnection| conn.0.lock().connection().info(clock::now());
    Outcome {
        lost: pairs.iter().map(|it| info(&it[0]).packets_lost).sum(),
        sent: pairs.iter().map(|it| info(&it[0]).packets_sent).sum(),
        drops: server.udp.drops(),
        had_early_credit,
    }
}
