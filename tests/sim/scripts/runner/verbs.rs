//! The verbs of scripts: application calls and state checks.

use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig, Keepalive};
use aqueduct::error::ResetCode;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::connection::{Info, Linger, ReadError, WriteError};
use aqueduct::protocol::endpoint::Listening;

use aqueduct::sim::content;

use super::build::{OURS, THEIRS, address};
use super::device::TestConnection;
use super::line::parse_seconds;
use super::notation::{Notation, matches_pattern};
use super::play::Player;

type Done = Result<(), String>;

impl Player {
    pub(super) fn verb(&mut self, words: &[String]) -> Done {
        let mut words: Vec<&str> = words.iter().map(String::as_str).collect();
        let mut number = 0;
        if let ["conn", which, rest @ ..] = &words[..] {
            number = parse::<usize>(which)?.saturating_sub(1);
            words = rest.to_vec();
        }
        match &words[..] {
            ["config", setting @ ..] => self.configure(setting),
            ["listen"] => self.listening(Listening::Yes),
            ["unlisten"] => self.listening(Listening::No),
            ["backlog", "full"] => self.listening(Listening::Full),
            ["connect"] => self.open(number, None),
            ["rendezvous", token] => self.open(number, Some(parse(token)?)),
            ["ignore", packet @ ..] => {
                let packet: Vec<String> = packet.iter().map(|word| (*word).to_owned()).collect();
                self.ignore(Some(Notation::parse(&packet)?));
                Ok(())
            }
            ["heed"] => {
                self.ignore(None);
                Ok(())
            }
            ["quiet"] => self.expect_no_packets(),
            ["icmp"] => self.device.unreachable(),
            ["accepted", count] => {
                check_value("accepted", count, &self.device.accepted.to_string())
            }
            _ => self.connection_verb(number, &words),
        }
    }

    fn listening(&mut self, listening: Listening) -> Done {
        self.device.listen(listening);
        Ok(())
    }

    fn open(&mut self, number: usize, token: Option<u64>) -> Done {
        let connection = self.device.connect(address("a")?, token)?;
        let peer = self.peers.get_mut(number).ok_or("no such connection")?;
        peer.connection = Some(connection);
        self.device.flush(connection)
    }

    fn connection_verb(&mut self, number: usize, words: &[&str]) -> Done {
        let peer = self.peers.get(number).ok_or("no such connection")?;
        let index = peer
            .connection
            .ok_or("the endpoint has no such connection")?;
        let now = self.device.now;
        let connection = self
            .device
            .connections
            .get_mut(index)
            .ok_or("the connection is gone")?;
        match words {
            ["write", count] => write(connection, parse(count)?, count)?,
            ["write", count, "=", result] => write(connection, parse(count)?, result)?,
            ["read", count] => read(connection, parse(count)?)?,
            ["read", "=", result] => check_value("read", result, &read_once(connection)?)?,
            ["shutdown"] => connection.core.shutdown_write(),
            ["shutdown_read"] => connection.core.shutdown_read(),
            ["close"] => connection.core.release(now, Linger::Background),
            ["linger", time] => connection
                .core
                .release(now, Linger::For(parse_seconds(time)?)),
            ["abort", code] => connection
                .core
                .abort(ResetCode::from_application(parse(code)?)),
            ["keepalive", "off"] => connection.core.set_keepalive(now, None),
            ["keepalive", times @ ..] => {
                connection.core.set_keepalive(now, Some(keepalive(times)?))
            }
            ["user_timeout", time] => {
                let time = parse_seconds(time)?;
                connection.core.set_user_timeout(now, Some(time));
            }
            ["state", name] => check_value("state", name, &state_name(&connection.core.info(now)))?,
            ["info", name, value] => {
                check_value(name, value, &statistic(&connection.core.info(now), name)?)?
            }
            ["failed", kind] => {
                let error = connection
                    .core
                    .take_error()
                    .ok_or("the connection has not failed")?;
                check_value("failed", kind, &format!("{:?}", error.kind()))?;
            }
            ["alive"] if connection.core.is_failed() => {
                return Err("the connection has failed".to_owned());
            }
            ["alive"] => {}
            ["closed"] if !connection.is_closed => {
                return Err("the connection has not closed".to_owned());
            }
            ["closed"] => {}
            _ => return Err(format!("{words:?} is not a known verb")),
        }
        self.device.flush(index)
    }

    fn configure(&mut self, setting: &[&str]) -> Done {
        if self.device.is_started() {
            return Err("`config` must come before the endpoint is used".to_owned());
        }
        let config = std::mem::take(&mut self.device.config);
        let endpoint = std::mem::take(&mut self.device.endpoint_config);
        (self.device.config, self.device.endpoint_config) = configured(config, endpoint, setting)?;
        Ok(())
    }
}

fn configured(
    config: Config,
    endpoint: EndpointConfig,
    setting: &[&str],
) -> Result<(Config, EndpointConfig), String> {
    let config = match setting {
        ["receive_window", bytes] => config.with_receive_window(parse(bytes)?),
        ["send_buffer", bytes] => config.with_send_buffer(parse(bytes)?),
        ["user_timeout", "none"] => config.with_user_timeout(None),
        ["user_timeout", time] => config.with_user_timeout(Some(parse_seconds(time)?)),
        ["connect_timeout", time] => config.with_connect_timeout(parse_seconds(time)?),
        ["idle_timeout", time] => config.with_idle_timeout(Some(parse_seconds(time)?)),
        ["idle_probe", time] => config.with_idle_probe(Some(parse_seconds(time)?)),
        ["keepalive", times @ ..] => config.with_keepalive(Some(keepalive(times)?)),
        ["max_ack_delay", time] => config.with_max_ack_delay(parse_seconds(time)?),
        ["max_datagram", bytes] => config.with_udp_payload_max(parse(bytes)?),
        ["congestion", "cubic"] => config.with_congestion(Congestion::Cubic),
        ["congestion", "newreno"] => config.with_congestion(Congestion::NewReno),
        ["nodelay"] => config.with_nodelay(true),
        ["abort_on_unread"] => config.with_abort_on_unread(true),
        ["time_wait", time] => return Ok((config, endpoint.with_time_wait(parse_seconds(time)?))),
        ["backlog", count] => return Ok((config, endpoint.with_backlog(parse(count)?))),
        _ => return Err(format!("{setting:?} is not a known setting")),
    };
    Ok((config, endpoint))
}

fn keepalive(times: &[&str]) -> Result<Keepalive, String> {
    let [idle, interval, count] = times else {
        return Err("keepalive needs idle, interval and count".to_owned());
    };
    Ok(Keepalive {
        idle: parse_seconds(idle)?,
        interval: parse_seconds(interval)?,
        count: parse(count)?,
    })
}

fn parse<T: std::str::FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("{word} is not a number"))
}

fn check_value(what: &str, wanted: &str, value: &str) -> Done {
    if matches_pattern(wanted, value) {
        Ok(())
    } else {
        Err(format!("{what} is {value}, not {wanted}"))
    }
}

fn write(connection: &mut TestConnection, count: usize, wanted: &str) -> Done {
    let mut bytes = vec![0; count];
    content::fill(OURS, connection.written, &mut bytes);
    let result = match connection.core.write(&bytes) {
        Ok(taken) => {
            connection.written += u64::try_from(taken).expect("a length");
            taken.to_string()
        }
        Err(WriteError::Blocked) => "blocked".to_owned(),
        Err(WriteError::Closed) => "closed".to_owned(),
        Err(WriteError::Failed(reason)) => format!("{:?}", reason.kind()),
        Err(other) => return Err(other.to_string()),
    };
    check_value("write", wanted, &result)
}

/// Reads exactly `count` bytes and verifies their content.
fn read(connection: &mut TestConnection, count: usize) -> Done {
    let mut buffer = vec![0; count];
    let mut done = 0;
    while done < count {
        match connection.core.read(&mut buffer[done..]) {
            Ok(0) => return Err(format!("end of stream after {done} bytes")),
            Ok(taken) => done += taken,
            Err(error) => return Err(format!("{error} after {done} bytes")),
        }
    }
    if let Some(wrong) = content::mismatch(THEIRS, connection.read, &buffer) {
        return Err(format!(
            "byte {} of the stream is wrong",
            connection.read + u64::try_from(wrong).expect("a length")
        ));
    }
    connection.read += u64::try_from(count).expect("a length");
    Ok(())
}

/// Reads once, up to 64 KiB, and returns the result in script notation.
fn read_once(connection: &mut TestConnection) -> Result<String, String> {
    let mut buffer = vec![0; 65_536];
    Ok(match connection.core.read(&mut buffer) {
        Ok(0) => "eof".to_owned(),
        Ok(taken) => {
            if content::mismatch(THEIRS, connection.read, &buffer[..taken]).is_some() {
                return Err("the stream is wrong".to_owned());
            }
            connection.read += u64::try_from(taken).expect("a length");
            taken.to_string()
        }
        Err(ReadError::Blocked) => "blocked".to_owned(),
        Err(ReadError::Failed(reason)) => format!("{:?}", reason.kind()),
        Err(other) => return Err(other.to_string()),
    })
}

/// Returns the RFC 9293 name of the connection's state.
fn state_name(info: &Info) -> String {
    use aqueduct::protocol::connection::TcpState::*;
    let name = match info.state {
        SynSent => "SYN_SENT",
        SynReceived => "SYN_RCVD",
        Established => "ESTABLISHED",
        FinWait1 => "FIN_WAIT_1",
        FinWait2 => "FIN_WAIT_2",
        CloseWait => "CLOSE_WAIT",
        Closing => "CLOSING",
        LastAck => "LAST_ACK",
        TimeWait => "TIME_WAIT",
        Closed => "CLOSED",
    };
    name.to_owned()
}

fn statistic(info: &Info, name: &str) -> Result<String, String> {
    let seconds = |time: Option<Duration>| {
        time.map_or_else(|| "none".to_owned(), |time| time.as_secs_f64().to_string())
    };
    let number = match name {
        "cwnd" => info.cwnd,
        "ssthresh" => info.ssthresh,
        "inflight" => info.bytes_in_flight,
        "sent" => info.packets_sent,
        "acked" => info.packets_acked,
        "lost" => info.packets_lost,
        "spurious" => info.packets_spurious,
        "duplicate" => info.packets_duplicate,
        "written" => info.bytes_written,
        "received" => info.bytes_received,
        "retransmitted" => info.bytes_retransmitted,
        "unread_at_peer" => u64::from(info.unread_at_peer),
        "mtu" => u64::from(info.path_mtu),
        "srtt" => return Ok(seconds(info.srtt)),
        "min_rtt" => return Ok(seconds(info.min_rtt)),
        _ => return Err(format!("{name} is not a known statistic")),
    };
    Ok(number.to_string())
}
