//! qlog traces are accurate, and recording them does not change the connection's behavior.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::connection::Info;
use aqueduct::sim::{Link, Loss, apps, seeds};
use aqueduct::trace::Traces;
use serde_json::Value;

use crate::sim::{Pair, ms, secs};

/// An in-memory trace output that several traces can share.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SharedBuffer {
    fn traces(&self) -> Traces {
        let output = self.clone();
        Traces::new(move |_| Ok(Some(Box::new(output.clone()))))
    }

    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

/// Parses a JSON text sequence into its records (RFC 7464 s2.1 and s2.2).
fn records(text: &[u8]) -> Vec<Value> {
    assert_eq!(text.first(), Some(&0x1e), "each record has its separator");
    let records = text[1..].split(|byte| *byte == 0x1e);
    let parsed = records.map(|record| {
        assert_eq!(record.last(), Some(&b'\n'), "each record has its end");
        serde_json::from_slice(record).unwrap()
    });
    parsed.collect()
}

fn named<'r>(records: &'r [Value], name: &str) -> impl Iterator<Item = &'r Value> {
    let name = name.to_owned();
    records.iter().filter(move |record| record["name"] == *name)
}

/// Returns a link that loses, reorders, duplicates and corrupts packets.
fn faulty_link() -> Link {
    Link::new()
        .rate_bits(20_000_000)
        .queue_bytes(50_000)
        .delay(ms(10))
        .reordering_jitter(ms(4))
        .loss(Loss::bursts(0.01, 3.0))
        .duplicate(0.02, 2)
        .corrupt(0.01)
}

struct Run {
    client: Vec<u8>,
    server: Vec<u8>,
    hash: u64,
    infos: [Info; 2],
}

/// Starts a transfer of 3 MB each way, and stops while the connection is still open.
fn run(seed: u64, congestion: Congestion, is_traced: bool) -> Run {
    let mut pair = Pair::new(seed, faulty_link());
    let (client, server) = (SharedBuffer::default(), SharedBuffer::default());
    let config = |memory: &SharedBuffer| {
        let config = Config::default().with_congestion(congestion.clone());
        if is_traced {
            config.with_traces(memory.traces())
        } else {
            config
        }
    };
    let (at_client, at_server) = (config(&client), config(&server));
    pair.sim
        .listen(pair.server, at_server, || apps::Transfer::send(3_000_000));
    let app = apps::Transfer::send(3_000_000);
    let key = pair.sim.connect(pair.client, pair.server, at_client, app);
    // A burst of loss can take several copies of the SYN.
    pair.sim.run_until(secs(60), |sim| sim.peer(key).is_some());
    pair.sim.run_for(ms(900));
    let peer = pair.sim.peer(key).expect("it was accepted");
    let infos = [key, peer].map(|key| pair.sim.info(key).expect("it is open"));
    let hash = pair.sim.trace().hash();
    drop(pair);
    Run {
        client: client.take(),
        server: server.take(),
        hash,
        infos,
    }
}

/// The state of a sent packet according to the trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PacketState {
    Outstanding,
    Acked,
    Lost,
    Spurious,
}

fn number(record: &Value) -> Option<u64> {
    let has_label = matches!(
        record["data"]["kind"].as_str(),
        Some("SYN" | "SYNACK" | "ACK")
    );
    let number = record["data"]["header"]["packet_number"].as_u64();
    number.filter(|_| !has_label)
}

/// Returns the size and final state of each sent packet, and checks each state transition.
fn packet_states(records: &[Value]) -> BTreeMap<u64, (u64, PacketState)> {
    let mut packet_states = BTreeMap::new();
    for record in records {
        let numbers = || record["data"]["packet_numbers"].as_array().unwrap().iter();
        let mut transition = |number: u64, from: PacketState, to: PacketState| {
            let (_, state) = packet_states.get_mut(&number).expect("it was sent before");
            assert_eq!(*state, from, "packet {number} at {}", record["time"]);
            *state = to;
        };
        match record["name"].as_str() {
            Some("transport:packet_sent") => {
                let size = record["data"]["raw"]["length"].as_u64().unwrap();
                if let Some(number) = number(record) {
                    let before = packet_states.insert(number, (size, PacketState::Outstanding));
                    assert_eq!(before, None, "packet {number} is sent once");
                }
            }
            Some("transport:packets_acked") => numbers().for_each(|it| {
                transition(
                    it.as_u64().unwrap(),
                    PacketState::Outstanding,
                    PacketState::Acked,
                )
            }),
            Some("aqueduct:packets_spurious") => {
                numbers().for_each(|it| {
                    transition(
                        it.as_u64().unwrap(),
                        PacketState::Lost,
                        PacketState::Spurious,
                    )
                });
            }
            Some("recovery:packet_lost") => {
                transition(
                    number(record).unwrap(),
                    PacketState::Outstanding,
                    PacketState::Lost,
                );
            }
            _ => {}
        }
    }
    packet_states
}

#[test]
fn trace_matches_connection_counters() {
    for seed in seeds(1, aqueduct_testkit::tier(1, 8)) {
        for congestion in [Congestion::Cubic, Congestion::Bbr, Congestion::NewReno] {
            let run = run(seed, congestion.clone(), true);
            for (text, info) in [(&run.client, &run.infos[0]), (&run.server, &run.infos[1])] {
                println!("seed {seed}, {congestion:?}");
                assert_matches_info(&records(text), info);
            }
        }
    }
}

fn assert_matches_info(records: &[Value], info: &Info) {
    let packet_states = packet_states(records);
    let count = |wanted: &[PacketState]| {
        let of = packet_states
            .values()
            .filter(|(_, state)| wanted.contains(state));
        of.fold((0, 0), |(packets, bytes), (size, _)| {
            (packets + 1, bytes + size)
        })
    };
    let every = [
        PacketState::Outstanding,
        PacketState::Acked,
        PacketState::Lost,
        PacketState::Spurious,
    ];
    assert_eq!(count(&every).0, info.packets_sent);
    assert_eq!(count(&[PacketState::Acked]).0, info.packets_acked);
    let lost = count(&[PacketState::Lost, PacketState::Spurious]);
    assert_eq!(lost, (info.packets_lost, info.bytes_lost));
    let spurious = count(&[PacketState::Spurious]);
    assert_eq!(spurious, (info.packets_spurious, info.bytes_spurious));
    let in_flight = (info.packets_in_flight, info.bytes_in_flight);
    assert_eq!(count(&[PacketState::Outstanding]), in_flight);

    let received = named(records, "transport:packet_received");
    let received = received.filter(|it| number(it).is_some()).count() as u64;
    assert_eq!(received, info.packets_received);
    let dropped = |why: &str| {
        let dropped = named(records, "transport:packet_dropped");
        dropped.filter(|it| it["data"]["trigger"] == *why).count() as u64
    };
    assert_eq!(dropped("duplicate"), info.packets_duplicate);
    assert_eq!(dropped("unexpected_packet"), info.packets_rejected);
    let repeated = named(records, "transport:packet_sent");
    let repeated = repeated.filter(|it| it["data"]["retransmission"] == true);
    assert_eq!(repeated.count() as u64, info.packets_retransmitted);
    let last = |field: &str| {
        let updates = named(records, "recovery:metrics_updated");
        updates.filter_map(|it| it["data"][field].as_u64()).last()
    };
    assert_eq!(last("congestion_window"), Some(info.cwnd));
    assert_eq!(last("bytes_in_flight"), Some(info.bytes_in_flight));
    assert_eq!(last("pacing_rate"), Some(info.pacing_rate * 8));
}

#[test]
fn same_seed_gives_identical_qlog() {
    let first = run(5, Congestion::Bbr, true);
    let again = run(5, Congestion::Bbr, true);
    assert!(first.client == again.client && first.server == again.server);
    let other = run(6, Congestion::Bbr, true);
    assert!(first.client != other.client);
}

#[test]
fn tracing_does_not_change_packets() {
    for seed in seeds(20, 6) {
        for congestion in [Congestion::Cubic, Congestion::Bbr] {
            let traced = run(seed, congestion.clone(), true);
            let plain = run(seed, congestion, false);
            assert_eq!(traced.hash, plain.hash, "seed {seed}");
            assert!(plain.client.is_empty() && plain.server.is_empty());
        }
    }
}

/// Simulates a disk that is full from the start, or fills up during the transfer.
#[test]
fn trace_output_error_does_not_affect_connection() {
    struct Full(usize);
    impl io::Write for Full {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 = self
                .0
                .checked_sub(bytes.len())
                .ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, "no space is left"))?;
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let upload = |config: Config| {
        let mut pair = Pair::new(9, faulty_link());
        pair.listen(apps::Transfer::sink);
        let app = apps::Transfer::send(300_000);
        let key = pair.sim.connect(pair.client, pair.server, config, app);
        pair.run_to_close(key, secs(30));
        assert!(pair.sim.is_delivered(key));
        pair.sim.trace().hash()
    };
    let plain = upload(Config::default());
    for capacity in [0, 100_000] {
        let traces = Traces::new(move |_| Ok(Some(Box::new(Full(capacity)))));
        assert_eq!(upload(Config::default().with_traces(traces)), plain);
    }
    let refused = Traces::new(|_| Err(io::ErrorKind::PermissionDenied.into()));
    assert_eq!(upload(Config::default().with_traces(refused)), plain);
    let unwanted = Traces::new(|_| Ok(None));
    assert_eq!(upload(Config::default().with_traces(unwanted)), plain);
}

/// Checks the order of the main events, from the handshake to the close.
#[test]
fn trace_events_are_in_chronological_order() {
    let memory = SharedBuffer::default();
    let mut pair = Pair::new(3, Link::new().delay(ms(10)).loss(Loss::EveryNth(30)));
    pair.listen(apps::Transfer::sink);
    let config = Config::default().with_traces(memory.traces());
    let app = apps::Transfer::send(200_000);
    let key = pair.sim.connect(pair.client, pair.server, config, app);
    pair.run_to_close(key, secs(30));
    drop(pair);
    let records = records(&memory.take());
    assert_header_complete(&records[0]);

    let events = &records[1..];
    let times = events.iter().map(|record| record["time"].as_f64().unwrap());
    assert!(times.is_sorted(), "time does not run backwards");
    for event in events {
        assert!(event["name"].as_str().unwrap().contains(':') && event["data"].is_object());
    }
    let position = |name: &str, holds: &dyn Fn(&Value) -> bool| {
        let found = events
            .iter()
            .position(|it| it["name"] == *name && holds(&it["data"]));
        found.unwrap_or_else(|| panic!("no {name}"))
    };
    let any = |_: &Value| true;
    let is = |field: &'static str, value: &'static str| move |it: &Value| it[field] == *value;
    let in_order = [
        position("connectivity:connection_started", &any),
        position(
            "connectivity:connection_state_updated",
            &is("new", "attempted"),
        ),
        position("transport:packet_sent", &is("kind", "SYN")),
        position("transport:packet_received", &is("kind", "SYNACK")),
        position("transport:parameters_set", &is("owner", "remote")),
        position("transport:packet_sent", &is("kind", "DATA")),
        position("transport:packets_acked", &any),
        position("recovery:packet_lost", &any),
        position("aqueduct:congestion", &is("cause", "loss")),
        position("transport:packet_sent", &|it| it["retransmission"] == true),
        position("connectivity:connection_closed", &is("trigger", "clean")),
    ];
    assert!(in_order.is_sorted(), "{in_order:?}");
    // A loss event follows the ACK that revealed it, with the same timestamp.
    let first_loss = position("recovery:packet_lost", &any);
    let before = events[..first_loss].iter().rev();
    let cause = before
        .clone()
        .find(|it| it["name"] == "transport:packet_received");
    let cause = cause.expect("an ACK precedes the loss");
    assert_eq!(cause["time"], events[first_loss]["time"]);
}

/// Checks the fields that draft-ietf-quic-qlog-main-schema requires in "QlogFileSeq", "TraceSeq"
/// and "CommonFields".
fn assert_header_complete(header: &Value) {
    assert_eq!(header["qlog_version"], "0.3");
    assert_eq!(header["qlog_format"], "JSON-SEQ");
    let trace = &header["trace"];
    assert_eq!(trace["vantage_point"]["type"], "client");
    let common = &trace["common_fields"];
    assert_eq!(common["time_format"], "relative");
    assert_eq!(common["reference_time"], 0.0);
    assert!(common["ODCID"].is_string() && common["protocol_type"].is_array());
}

/// Each event that takes its name from draft-ietf-quic-qlog-quic-events has the fields that the
/// draft requires.
#[test]
fn every_event_has_required_qlog_fields() {
    let run = run(11, Congestion::Cubic, true);
    let mut seen = BTreeMap::new();
    for record in records(&run.client)[1..].iter() {
        let (name, data) = (record["name"].as_str().unwrap(), &record["data"]);
        *seen.entry(name.to_owned()).or_insert(0) += 1;
        assert!(record["time"].is_f64(), "{record}");
        match name {
            "connectivity:connection_started" => {
                assert!(data["src_ip"].is_string() && data["dst_ip"].is_string());
            }
            "connectivity:connection_state_updated" => assert!(data["new"].is_string()),
            "connectivity:mtu_updated" => assert!(data["new"].is_u64()),
            "transport:packet_sent" | "transport:packet_received" => assert_packet_complete(data),
            "transport:packets_acked" => {
                assert!(!data["packet_numbers"].as_array().unwrap().is_empty());
            }
            "recovery:packet_lost" => {
                assert!(data["header"]["packet_number"].is_u64());
                let trigger = data["trigger"].as_str().unwrap();
                assert!(["reordering_threshold", "time_threshold"].contains(&trigger));
            }
            "recovery:metrics_updated" => assert!(!data.as_object().unwrap().is_empty()),
            "recovery:congestion_state_updated" => assert!(data["new"].is_string()),
            "recovery:loss_timer_updated" => assert_eq!(data["event_type"], "expired"),
            _ => {}
        }
    }
    println!("{seen:?}");
    let packets = run.infos[0].packets_sent + run.infos[0].packets_received;
    let each = run.client.len() as f64 / packets as f64;
    println!("{each:.0} bytes for each packet sent or received");
    assert!(each < 1_000.0, "src/proto/trace.rs gives a packet's cost");
}

fn assert_packet_complete(data: &Value) {
    let kinds = ["initial", "handshake", "0RTT", "1RTT", "stateless_reset"];
    assert!(kinds.contains(&data["header"]["packet_type"].as_str().unwrap()));
    assert!(data["raw"]["length"].is_u64());
    for frame in data["frames"].as_array().unwrap() {
        match frame["frame_type"].as_str().unwrap() {
            "stream" => {
                assert!(frame["stream_id"].is_u64() && frame["offset"].is_u64());
                assert!(frame["length"].is_u64());
            }
            "ack" => {
                for range in frame["acked_ranges"].as_array().unwrap() {
                    let range = range.as_array().unwrap();
                    let ends: Vec<_> = range.iter().map(|it| it.as_u64().unwrap()).collect();
                    assert!((1..=2).contains(&ends.len()) && ends.is_sorted());
                }
            }
            "max_data" => assert!(frame["maximum"].is_u64()),
            "ping" | "connection_close" => {}
            "path_challenge" | "path_response" => assert!(frame["data"].is_string()),
            other => panic!("unknown qlog frame type: {other}"),
        }
    }
}

/// A trace is finished when its connection closes, so that long runs do not accumulate open files.
#[test]
fn trace_is_complete_when_connection_closes() {
    let memory = SharedBuffer::default();
    let mut pair = Pair::new(5, faulty_link());
    pair.listen(apps::Transfer::sink);
    let config = Config::default().with_traces(memory.traces());
    let app = apps::Transfer::send(10_000);
    let key = pair.sim.connect(pair.client, pair.server, config, app);
    pair.run_to_close(key, secs(60));
    let records = records(&memory.take());
    assert_eq!(named(&records, "connectivity:connection_closed").count(), 1);
}

/// The trace viewer qvis draws an arrow for a sent packet only if the peer's trace has a received
/// packet of the same type and number.
#[test]
fn every_received_packet_matches_sent_packet() {
    let run = run(3, Congestion::Cubic, true);
    let (client, server) = (records(&run.client), records(&run.server));
    let header = |record: &Value| record["data"]["header"].to_string();
    let sent = named(&client, "transport:packet_sent");
    assert!(named(&client, "transport:packet_sent").all(|it| header(it).contains("packet_number")));
    let sent: std::collections::BTreeSet<_> = sent.map(header).collect();
    let received: Vec<_> = named(&server, "transport:packet_received").collect();
    assert!(received.iter().any(|it| it["data"]["kind"] == "ACK"));
    assert!(received.iter().all(|it| sent.contains(&header(it))));
}

#[test]
fn traced_fec_events_match_counters() {
    let mut pair = Pair::new(1, Link::new().delay(ms(20)).loss(Loss::random(0.05)));
    let memory = SharedBuffer::default();
    pair.sim.listen(pair.server, Config::default(), || {
        apps::Responder::new(200, 5_000)
    });
    let config = Config::default().with_traces(memory.traces());
    let requests = apps::Requests::new(10_000, 200, 5_000);
    let key = pair.sim.connect(pair.client, pair.server, config, requests);
    pair.sim.run_for(secs(10));
    let info = pair.sim.info(key).unwrap();
    drop(pair);
    let records = records(&memory.take());
    let sent = named(&records, "aqueduct:repair_sent");
    let bytes: u64 = sent
        .map(|it| it["data"]["packet_size"].as_u64().unwrap())
        .sum();
    let recovered = named(&records, "aqueduct:loss_recovered").count() as u64;
    assert_eq!(
        (bytes, recovered),
        (info.repair_bytes_sent, info.losses_recovered)
    );
    assert!(bytes > 0 && recovered > 0);
}
