//! Explores thread interleavings of the runtime under shuttle's seeded scheduler.
//!
//! The package compiles `src/net` itself, and replaces only its locks, threads, clock and sockets.
//! Every interleaving must meet three conditions:
//!
//! * No deadlock: a run fails when all threads are blocked and no timer can help.
//! * No lost wakeup: time passes only while all threads are blocked, and a scenario without packet
//!   loss must end within [`SOON`]. A timer that hides a missing wakeup therefore fails the run.
//! * No leak: all connections, sockets and threads are gone at the end.
//!
//! A stream gets a direct reader at its second wait, so most scenarios also cover those.
//!
//! `AQUEDUCT_MODEL=3000 cargo test --test interleavings` sets the runs per scenario, and
//! `AQUEDUCT_SEED` replays a failure.
//!
//! If a single wakeup is removed from the driver lock, mailbox, waiters, accept queue or timers, a
//! scenario usually fails within 100 runs. The rarest known case needs 8,000 runs. The model cannot
//! detect a missing wakeup if a second wakeup has the same effect.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aqueduct_interleavings::model::{
    SOON, blocked, dedicated, elapsed, explore, finish, lose, refuse, sleep, spawn,
};
use aqueduct_interleavings::{Delivered, Endpoint, Listener, Stream};
use aqueduct_proto::config::{BusyPoll, Config};
use aqueduct_testkit::tier;

/// The number of runs of each scenario, unless `AQUEDUCT_MODEL` overrides it.
const RUNS: usize = 100;

fn number(variable: &str, default: usize) -> usize {
    let given = std::env::var(variable).ok();
    given.map_or(default, |text| text.parse().expect("a number"))
}

/// Explores a scenario without packet loss, and asserts that each run ends within [`SOON`].
fn explore_without_loss(scenario: impl Fn() + Send + Sync + Clone + 'static) {
    explore_unbounded(move || {
        scenario();
        let took = elapsed();
        assert!(took < SOON, "a timer hid a lost wakeup: {took:?}");
    });
}

/// Explores a scenario without a limit on its virtual time.
fn explore_unbounded(scenario: impl Fn() + Send + Sync + Clone + 'static) {
    let seed = number("AQUEDUCT_SEED", 4);
    println!("AQUEDUCT_SEED={seed}");
    explore(
        seed.try_into().expect("a usize fits"),
        number("AQUEDUCT_MODEL", tier(10, RUNS)),
        move || {
            scenario();
            finish();
        },
    );
}

/// Runs `exchange`, which must not wait for any timer.
fn without_timers(exchange: impl FnOnce()) {
    let before = blocked();
    exchange();
    assert_eq!(blocked(), before, "a waiter depended on a timer");
}

fn endpoint(config: &Config) -> Endpoint {
    let builder = Endpoint::builder().config(config.clone());
    builder.bind("127.0.0.1:0").expect("a free port")
}

fn listener(config: &Config) -> (Listener, SocketAddr) {
    let listener = endpoint(config).listen().expect("the only listener");
    let address = listener.local_addr().expect("a local address");
    (listener, address)
}

fn with(busy_poll: BusyPoll) -> Config {
    Config::new().with_busy_poll(busy_poll)
}

fn receive(stream: &mut Stream, expected: &[u8]) {
    let mut got = vec![0; expected.len()];
    stream.read_exact(&mut got).expect("read");
    assert_eq!(got, expected);
}

/// Echoes data until the end of the stream.
fn echo(stream: &mut Stream) {
    let mut buffer = [0; 64];
    loop {
        let len = stream.read(&mut buffer).expect("no reset");
        if len == 0 {
            return;
        }
        stream.write_all(&buffer[..len]).expect("no reset");
    }
}

#[test]
fn client_and_echo_server_threads_exchange_messages_without_deadlock() {
    for busy_poll in [BusyPoll::Off, BusyPoll::Always] {
        explore_without_loss(move || {
            let (listener, address) = listener(&with(busy_poll));
            let server = spawn(move || echo(&mut listener.accept().expect("accept").0));
            let mut client = Stream::connect_with(address, &with(busy_poll)).expect("connect");
            for message in [b"ping", b"pong"] {
                client.write_all(message).expect("open");
                receive(&mut client, message);
            }
            drop(client);
            server.join();
        });
    }
}

#[test]
fn threaded_proxy_forwards_requests_without_relying_on_timers() {
    explore_unbounded(|| {
        let config = with(BusyPoll::Off);
        let (backend, backend_address) = listener(&config);
        let (service, address) = listener(&config);
        let serve = |listener: Listener, handle: Box<dyn Fn(Stream) + Send + Sync>| {
            let handle = Arc::new(handle);
            spawn(move || {
                let threads = [(); 2].map(|()| {
                    let (stream, handle) = (listener.accept().expect("accept").0, handle.clone());
                    spawn(move || handle(stream))
                });
                threads.into_iter().for_each(|thread| thread.join());
            })
        };
        let request = move |address| {
            let config = with(BusyPoll::Off);
            let mut stream = Stream::connect_with(address, &config).expect("connect");
            stream.write_all(b"ping").expect("open");
            receive(&mut stream, b"ping");
        };
        let forward = move |mut stream: Stream| {
            receive(&mut stream, b"ping");
            request(backend_address);
            stream.write_all(b"ping").expect("open");
            echo(&mut stream);
        };
        let servers = [
            serve(backend, Box::new(|mut stream| echo(&mut stream))),
            serve(service, Box::new(forward)),
        ];
        without_timers(|| (0..2).for_each(|_| request(address)));
        servers.into_iter().for_each(|server| server.join());
    });
}

#[test]
fn handshakes_complete_promptly_when_no_thread_is_waiting() {
    explore_unbounded(|| {
        let config = with(BusyPoll::Off);
        let (listener, address) = listener(&config);
        without_timers(|| {
            for _ in 0..2 {
                let mut client = Stream::connect_with(address, &config).expect("connect");
                client.write_all(b"x").expect("open");
                receive(&mut listener.accept().expect("accept").0, b"x");
            }
        });
    });
}

#[test]
fn all_readers_on_a_shared_socket_are_woken() {
    explore_without_loss(|| {
        let (listener, address) = listener(&with(BusyPoll::Off));
        let server = spawn(move || {
            let mut streams: Vec<Stream> = (0..2)
                .map(|_| listener.accept().expect("accept").0)
                .collect();
            // Write to the second stream from another thread, so that the order can differ from
            // that of the accepts.
            let mut second = streams.pop().expect("two");
            let writing = spawn(move || second.write_all(b"message").expect("open"));
            let mut first = streams.pop().expect("two");
            first.write_all(b"message").expect("open");
            writing.join();
        });
        let all = endpoint(&with(BusyPoll::Off));
        let clients: Vec<_> = (0..2)
            .map(|_| {
                let all = all.clone();
                spawn(move || {
                    let mut stream = all.connect(address).expect("connect");
                    receive(&mut stream, b"message");
                })
            })
            .collect();
        drop(all);
        clients.into_iter().for_each(|client| client.join());
        server.join();
    });
}

#[test]
fn concurrent_read_and_write_progress_with_full_buffers() {
    let narrow = Config::new()
        .with_send_buffer(2_400)
        .with_receive_window(2_400);
    explore_without_loss(move || {
        let (listener, address) = listener(&narrow);
        let message: Vec<u8> = (0..=255).cycle().take(5_000).collect();
        let server = spawn(move || echo(&mut listener.accept().expect("accept").0));
        let mut reading = Stream::connect_with(address, &narrow).expect("connect");
        let mut writing = reading.try_clone().expect("a handle");
        let sent = message.clone();
        let writer = spawn(move || {
            writing.write_all(&sent).expect("open");
            writing.shutdown(Shutdown::Write).expect("open");
        });
        receive(&mut reading, &message);
        writer.join();
        drop(reading);
        server.join();
    });
}

#[test]
fn blocked_acceptor_does_not_starve_a_reader() {
    explore_without_loss(|| {
        let both = endpoint(&with(BusyPoll::Off));
        let address = both.local_addr().expect("a local address");
        let listener = both.listen().expect("the only listener");
        let (one, other) = (listener.try_clone().expect("a handle"), listener);
        let first = spawn(move || echo(&mut one.accept().expect("accept").0));
        let second = spawn(move || echo(&mut other.accept().expect("accept").0));
        for message in [b"first", b"other"] {
            let mut client = Stream::connect(address).expect("connect");
            client.write_all(message).expect("open");
            receive(&mut client, message);
        }
        first.join();
        second.join();
        drop(both);
    });
}

/// The download's thread gets a direct reader, and the event loop serves the acceptor.
#[test]
fn acceptor_is_served_during_and_after_a_download() {
    const LEN: usize = 400_000;
    let narrow = with(BusyPoll::Off).with_send_buffer(32_000);
    let narrow = narrow
        .with_send_buffer_max(32_000)
        .with_receive_window(12_000);
    for is_dropped in [true, false] {
        let narrow = narrow.clone();
        explore_unbounded(move || {
            let (listener, address) = listener(&narrow);
            let greet = move || {
                let (began, config) = (elapsed(), with(BusyPoll::Off));
                let mut client = Stream::connect_with(address, &config).expect("connect");
                receive(&mut client, b"hello");
                assert!(elapsed() - began < SOON, "the acceptor was not served");
            };
            let server = spawn(move || {
                let mut download = listener.accept().expect("accept").0;
                let sending = spawn(move || {
                    download.write_all(&vec![7; LEN]).expect("open");
                    if is_dropped {
                        drop(download);
                        without_timers(greet);
                    } else {
                        greet();
                    }
                });
                for _ in 0..2 {
                    let mut stream = listener.accept().expect("accept").0;
                    stream.write_all(b"hello").expect("open");
                }
                sending.join();
            });
            let mut download = endpoint(&narrow).connect(address).expect("connect");
            receive(&mut download, &vec![7; LEN / 4]);
            greet();
            receive(&mut download, &vec![7; LEN * 3 / 4]);
            server.join();
        });
    }
}

/// One client writes while the loops busy-poll, and the other when they have just gone to sleep.
#[test]
fn threads_are_served_during_and_after_the_loops_busy_polling() {
    explore_without_loss(|| {
        let config = with(BusyPoll::Always);
        let (listener, address) = listener(&config);
        let server = spawn(move || {
            let echoes = [(); 2].map(|()| {
                let (mut stream, _) = listener.accept().expect("accept");
                spawn(move || echo(&mut stream))
            });
            echoes.into_iter().for_each(|echo| echo.join());
        });
        let clients = [0, 70].map(|pause| {
            let config = config.clone();
            spawn(move || {
                let mut client = Stream::connect_with(address, &config).expect("connect");
                sleep(Duration::from_micros(pause));
                client.write_all(b"ping").expect("open");
                receive(&mut client, b"ping");
            })
        });
        clients.into_iter().for_each(|client| client.join());
        server.join();
    });
}

#[test]
fn one_thread_reads_two_sockets_alternately() {
    explore_without_loss(|| {
        let (listener, address) = listener(&with(BusyPoll::Off));
        let server = spawn(move || {
            let mut streams: Vec<Stream> = (0..2)
                .map(|_| listener.accept().expect("accept").0)
                .collect();
            for _ in 0..2 {
                for stream in &mut streams {
                    receive(stream, b"x");
                    stream.write_all(b"y").expect("open");
                }
            }
        });
        let mut clients = [(); 2].map(|()| {
            endpoint(&with(BusyPoll::Off))
                .connect(address)
                .expect("connect")
        });
        for _ in 0..2 {
            for client in &mut clients {
                client.write_all(b"x").expect("open");
            }
            for client in &mut clients {
                receive(client, b"y");
            }
        }
        server.join();
    });
}

#[test]
fn concurrent_readers_of_one_stream_miss_no_wakeup() {
    explore_unbounded(|| {
        let (listener, address) = listener(&with(BusyPoll::Off));
        let client = Stream::connect(address).expect("connect");
        let (mut server, _) = listener.accept().expect("accept");
        let readers = [(); 3].map(|()| {
            let mut reading = client.try_clone().expect("a handle");
            spawn(move || receive(&mut reading, b"x"))
        });
        server.write_all(b"x").expect("open");
        server.write_all(b"xx").expect("open");
        readers.into_iter().for_each(|reader| reader.join());
        drop((client, server, listener));
    });
}

#[test]
fn shutdown_from_another_thread_wakes_reader() {
    // A read shutdown sends no packet, so no reply from the peer can hide a missing wakeup.
    for how in [Shutdown::Both, Shutdown::Read] {
        explore_unbounded(move || {
            let (listener, address) = listener(&with(BusyPoll::Off));
            let mut reading = Stream::connect(address).expect("connect");
            let closing = reading.try_clone().expect("a handle");
            let reader = spawn(move || reading.read(&mut [0; 8]).expect("no reset"));
            let (server, _) = listener.accept().expect("accept");
            // Wait until the handshake's timers have expired and the reader sleeps in the poll.
            sleep(Duration::from_millis(40));
            let begin = elapsed();
            closing.shutdown(how).expect("open");
            assert_eq!(reader.join(), 0);
            assert!(elapsed() - begin < Duration::from_millis(5));
            drop((server, closing, listener));
        });
    }
}

#[test]
fn read_completes_when_racing_with_an_accept() {
    explore_without_loss(|| {
        let (listener, address) = listener(&with(BusyPoll::Off));
        let mut first = Stream::connect(address).expect("connect");
        let (mut server, _) = listener.accept().expect("accept");
        let acceptor = spawn(move || drop(listener.accept().expect("accept")));
        let reader = spawn(move || receive(&mut server, b"first"));
        let second = Stream::connect(address).expect("connect");
        first.write_all(b"first").expect("open");
        reader.join();
        acceptor.join();
        drop((first, second));
    });
}

#[test]
fn event_loop_keeps_running_after_read_times_out() {
    explore_unbounded(|| {
        let (listener, address) = listener(&with(BusyPoll::Off));
        let mut client = Stream::connect(address).expect("connect");
        let (mut server, _) = listener.accept().expect("accept");
        let at_once = Some(Duration::from_nanos(1));
        server.set_read_timeout(at_once).expect("not zero");
        for _ in 0..2 {
            // Give the background thread time to fall asleep.
            sleep(Duration::from_millis(5));
            let error = server.read(&mut [0; 8]).expect_err("no data was sent");
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
        }
        client.write_all(b"x").expect("open");
        let acked = client.wait_delivered(Delivered::Acked, Duration::from_millis(30));
        acked.expect("the server's loop still runs");
        drop((server, listener));
    });
}

#[test]
fn background_thread_retransmits_when_no_caller_is_blocked() {
    explore_unbounded(|| {
        let (listener, address) = listener(&with(BusyPoll::Off));
        let server = spawn(move || receive(&mut listener.accept().expect("accept").0, b"lost"));
        let mut client = Stream::connect(address).expect("connect");
        // Wait until the background thread sleeps. The write then sets an earlier timer, so it must
        // wake that thread.
        sleep(Duration::from_millis(40));
        lose(1);
        client.write_all(b"lost").expect("open");
        server.join();
        assert!(elapsed() < Duration::from_millis(200), "{:?}", elapsed());
    });
}

/// Some sends fail because the socket buffer or device queue is full. Those packets, and the data
/// that other threads wrote meanwhile, must still be sent promptly.
#[test]
fn senders_resume_after_backpressure() {
    explore_without_loss(|| {
        let config = with(BusyPoll::Off);
        let (listener, to) = listener(&config);
        let client = endpoint(&config);
        let server = spawn(move || {
            let echoes = [0, 1].map(|_| {
                let (mut stream, _) = listener.accept().expect("accept");
                spawn(move || echo(&mut stream))
            });
            echoes.into_iter().for_each(|echo| echo.join());
        });
        let streams = [0, 1].map(|_| client.connect(to).expect("a listener"));
        refuse(3);
        let clients = streams.map(|mut stream| {
            spawn(move || {
                for message in [b"one", b"two"] {
                    stream.write_all(message).expect("no reset");
                    receive(&mut stream, message);
                }
            })
        });
        clients.into_iter().for_each(|thread| thread.join());
        server.join();
    });
}

#[test]
fn peer_close_or_reset_ends_a_read() {
    for reset in [false, true] {
        explore_without_loss(move || {
            let (listener, address) = listener(&with(BusyPoll::Off));
            let server = spawn(move || {
                let (stream, _) = listener.accept().expect("accept");
                if reset {
                    stream.abort(300);
                }
            });
            // The reset may come before the connect returns.
            let read = |mut stream: Stream| stream.read(&mut [0; 8]);
            match Stream::connect(address).and_then(read) {
                Ok(len) => assert_eq!((len, reset), (0, false)),
                Err(error) => {
                    assert!(reset);
                    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
                }
            }
            server.join();
        });
    }
}

#[test]
fn connect_and_read_time_out_on_schedule() {
    explore_unbounded(|| {
        let nowhere = "127.0.0.1:9".parse().expect("an address");
        let begin = elapsed();
        let limit = Duration::from_millis(70);
        let error = Stream::connect_timeout(&nowhere, limit).expect_err("no listener");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        let took = elapsed() - begin;
        assert!(took >= limit && took < limit + SOON, "{took:?}");

        let (listener, address) = listener(&with(BusyPoll::Adaptive));
        let mut client = Stream::connect(address).expect("connect");
        let (mut server, _) = listener.accept().expect("accept");
        let idle = spawn(move || {
            server
                .set_read_timeout(Some(Duration::from_millis(30)))
                .expect("not zero");
            let begin = elapsed();
            let error = server.read(&mut [0; 8]).expect_err("no data was sent");
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
            let took = elapsed() - begin;
            assert!(
                took >= Duration::from_millis(30) && took < limit,
                "{took:?}"
            );
            server.write_all(b"late").expect("open");
        });
        receive(&mut client, b"late");
        idle.join();
        drop((client, listener));
    });
}

/// Returns a client that has a direct reader, and its peer. After 12 `requests`, the client is
/// expected to block again at once, so its last read has left the socket to nobody.
fn direct_pair(requests: usize) -> (Stream, Stream) {
    let config = with(BusyPoll::Off);
    let (listener, address) = listener(&config);
    let server = spawn(move || {
        let (mut stream, _) = listener.accept().expect("accept");
        for _ in 0..requests {
            receive(&mut stream, b"x");
            // The client blocks in each read, because time passes only then.
            sleep(Duration::from_micros(50));
            stream.write_all(b"y").expect("open");
        }
        stream
    });
    let mut client = Stream::connect_with(address, &config).expect("connect");
    for _ in 0..requests {
        client.write_all(b"x").expect("open");
        receive(&mut client, b"y");
    }
    (client, server.join())
}

#[test]
fn threads_on_their_own_sockets_need_no_timer() {
    explore_unbounded(|| {
        let pairs = [3, 3].map(direct_pair);
        let exchanges = pairs.map(|(mut client, mut server)| {
            let echoing = spawn(move || echo(&mut server));
            move || {
                for message in [b"one", b"two"] {
                    client.write_all(message).expect("open");
                    receive(&mut client, message);
                }
                (client, echoing)
            }
        });
        let mut done = Vec::new();
        without_timers(|| done.extend(exchanges.map(spawn).map(|it| it.join())));
        for (client, echoing) in done {
            drop(client);
            echoing.join();
        }
    });
}

#[test]
fn directly_read_stream_that_is_no_longer_read_still_acknowledges() {
    for requests in [3, 12] {
        explore_unbounded(move || {
            let (mut client, mut server) = direct_pair(requests);
            server.write_all(b"unread").expect("open");
            let acked = server.wait_delivered(Delivered::Acked, SOON);
            acked.expect("the event loop takes the socket back");
            client.set_nonblocking(true).expect("open");
            receive(&mut client, b"unread");
        });
    }
}

#[test]
fn second_reader_is_served_when_the_holder_of_the_socket_leaves() {
    for requests in [3, 12] {
        explore_unbounded(move || {
            let (client, mut server) = direct_pair(requests);
            let first = client.try_clone().expect("a handle");
            let finished = Arc::new(AtomicUsize::new(0));
            let readers = [first, client].map(|mut stream| {
                let finished = finished.clone();
                spawn(move || {
                    receive(&mut stream, b"z");
                    finished.fetch_add(1, Ordering::Relaxed);
                    stream
                })
            });
            for count in 1..=2 {
                server.write_all(b"z").expect("open");
                sleep(Duration::from_micros(100));
                assert_eq!(finished.load(Ordering::Relaxed), count);
            }
            drop(readers.map(|it| it.join()));
        });
    }
}

/// The data that ends the read does not wake the other thread, which then needs the event loop.
#[test]
fn waiter_for_delivery_is_served_when_the_holder_of_the_socket_leaves() {
    explore_unbounded(|| {
        let pause = || sleep(Duration::from_micros(50));
        let (mut client, mut server) = direct_pair(12);
        let mut reading = client.try_clone().expect("a handle");
        client.write_all(b"w").expect("open");
        let reader = spawn(move || receive(&mut reading, b"acknowledged z"));
        pause();
        server.write_all(b"acknowledged ").expect("open");
        pause();
        let waiter = spawn(move || client.wait_delivered(Delivered::Read, SOON));
        pause();
        server.write_all(b"z").expect("open");
        reader.join();
        pause();
        without_timers(|| {
            server.abort(300);
            let error = waiter.join().expect_err("nothing was read");
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        });
    });
}

#[test]
fn shutdown_or_abort_wakes_a_thread_on_its_own_socket() {
    for is_aborted in [false, true] {
        explore_unbounded(move || {
            let (client, server) = direct_pair(3);
            let mut reading = client.try_clone().expect("a handle");
            let reader = spawn(move || reading.read(&mut [0; 8]).ok());
            without_timers(|| {
                match is_aborted {
                    true => client.abort(300),
                    false => client.shutdown(Shutdown::Read).expect("open"),
                }
                assert_eq!(reader.join(), (!is_aborted).then_some(0));
            });
            drop(server);
        });
    }
}

/// The direct reader ends within half a second, while its thread sleeps on the socket.
#[test]
fn read_outlasts_its_direct_reader_and_times_out_on_schedule() {
    for silence in [30, 600].map(Duration::from_millis) {
        explore_unbounded(move || {
            let (mut client, _server) = direct_pair(3);
            client.set_read_timeout(Some(silence)).expect("not zero");
            let began = elapsed();
            let error = client.read(&mut [0; 8]).expect_err("no data was sent");
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
            assert!((silence..silence + SOON).contains(&(elapsed() - began)));

            let (mut client, mut late) = direct_pair(3);
            let reader = spawn(move || receive(&mut client, b"late"));
            sleep(silence);
            without_timers(|| {
                late.write_all(b"late").expect("open");
                reader.join();
            });
        });
    }
}

/// Returns a listener, its client's endpoint, and a connection whose ends both have dedicated
/// sockets.
fn dedicated_pair() -> (Listener, Endpoint, [Stream; 2]) {
    let (listener, address) = listener(&with(BusyPoll::Off));
    let endpoint = endpoint(&with(BusyPoll::Off));
    let client = endpoint.connect(address).expect("connect");
    let pair = [client, listener.accept().expect("accept").0];
    for mut stream in &pair {
        let limit = Some(Duration::from_micros(50));
        stream.set_read_timeout(limit).expect("not zero");
        for _ in 0..2 {
            stream.read(&mut [0]).expect_err("no data was sent");
        }
        stream.set_read_timeout(None).expect("open");
    }
    assert_eq!(dedicated(), 2);
    (listener, endpoint, pair)
}

#[test]
fn threads_on_dedicated_sockets_exchange_messages_and_close_them() {
    explore_without_loss(|| {
        let (_listener, _endpoint, [mut client, mut server]) = dedicated_pair();
        let echoing = spawn(move || echo(&mut server));
        without_timers(|| {
            for message in [b"one", b"two"] {
                client.write_all(message).expect("open");
                receive(&mut client, message);
            }
            drop(client);
            echoing.join();
        });
        assert_eq!(dedicated(), 0);
    });
}

/// The handshake arrives on the first connection's dedicated sockets, whose threads may be asleep
/// on them. They must admit the connection, wake its waiters and give the sockets up.
#[test]
fn second_connection_of_a_peer_arrives_on_its_dedicated_socket() {
    explore_without_loss(|| {
        let (listener, endpoint, [mut client, mut server]) = dedicated_pair();
        let address = listener.local_addr().expect("a local address");
        let servers = [
            spawn(move || echo(&mut server)),
            spawn(move || echo(&mut listener.accept().expect("accept").0)),
        ];
        let mut reading = client.try_clone().expect("a handle");
        let reader = spawn(move || receive(&mut reading, b"first"));
        without_timers(|| {
            let mut second = endpoint.connect(address).expect("connect");
            second.write_all(b"second").expect("open");
            client.write_all(b"first").expect("open");
            receive(&mut second, b"second");
            reader.join();
        });
        drop(client);
        servers.into_iter().for_each(|server| server.join());
    });
}

/// An unused direct reader ends at 500 ms, so the data races with the closing of its socket.
#[test]
fn data_is_not_lost_while_a_dedicated_socket_closes() {
    for at in [499_990, 500_000, 500_010].map(Duration::from_micros) {
        explore_unbounded(move || {
            let (_listener, _endpoint, [mut client, mut server]) = dedicated_pair();
            let reader = spawn(move || (receive(&mut server, b"late"), server));
            // The model's clock starts at 1 ms.
            sleep(at - Duration::from_millis(1) - elapsed());
            let mut server = None;
            without_timers(|| {
                client.write_all(b"late").expect("open");
                server = Some(reader.join());
            });
            sleep(SOON);
            assert_eq!(dedicated(), 0);
        });
    }
}
