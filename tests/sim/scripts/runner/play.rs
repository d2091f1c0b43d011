//! Executes the lines of a script against the endpoint under test.

use aqueduct::protocol::time::Time;

use super::Report;
use super::build::{Peer, address};
use super::device::{Device, Sent};
use super::line::{Action, Line, When};
use super::notation::Notation;

/// How early or late an expected packet may be sent.
const TOLERANCE: std::time::Duration = std::time::Duration::from_micros(10);

/// The state of a running script.
#[derive(Debug)]
pub(super) struct Player {
    pub(super) device: Device,
    pub(super) peers: Vec<Peer>,
    ignored: Vec<Notation>,
    /// The time of the previous line.
    last: Time,
    log: Vec<String>,
    report: Report,
}

impl Player {
    pub(super) fn new() -> Self {
        let device = Device::new();
        Player {
            last: device.now,
            device,
            peers: vec![Peer::new(1)],
            ignored: Vec::new(),
            log: Vec::new(),
            report: Report::default(),
        }
    }

    /// Returns the packets exchanged so far, in script notation.
    pub(super) fn log(&self) -> &[String] {
        &self.log
    }

    pub(super) fn play(&mut self, line: &Line) -> Result<(), String> {
        let (from, to) = match line.when {
            When::Absolute(from, to) => (Device::at(from), Device::at(to)),
            When::Relative(from, to) => (self.last + from, self.last + to),
        };
        if let Action::Expect(packet) = &line.action {
            return self.expect(packet, from, to);
        }
        if from != to {
            return Err("only an expected packet can have a time range".to_owned());
        }
        if from < self.device.now {
            return Err(format!(
                "the time is already {:?}",
                Device::since_start(self.device.now)
            ));
        }
        self.device.advance(from)?;
        self.last = from;
        match &line.action {
            Action::Inject(packet) => self.inject(packet),
            Action::Verb(words) => self.verb(words),
            Action::Expect(_) => Ok(()),
        }
    }

    /// Ends the script. Fails if the endpoint sent a packet that no line expected.
    pub(super) fn finish(&mut self) -> Result<Report, String> {
        self.expect_no_packets()?;
        Ok(self.report)
    }

    fn inject(&mut self, packet: &Notation) -> Result<(), String> {
        self.expect_no_packets()?;
        let from = address(packet.field("from").unwrap_or("a"))?;
        let bytes = self.peer(packet)?.build(packet)?;
        self.log.push(format!(
            "{:?} < {packet}",
            Device::since_start(self.device.now)
        ));
        self.report.injected += 1;
        self.device.receive(from, &bytes)?;
        self.match_connections();
        Ok(())
    }

    /// Returns the scripted peer for a packet's `conn` field, creating it on first use.
    fn peer(&mut self, packet: &Notation) -> Result<&mut Peer, String> {
        let number = packet.number::<usize>("conn")?.unwrap_or(1);
        if !(1..=99).contains(&number) {
            return Err("connections have numbers from 1 to 99".to_owned());
        }
        while self.peers.len() < number {
            let next = u64::try_from(self.peers.len() + 1).expect("at most 99");
            self.peers.push(Peer::new(next));
        }
        Ok(&mut self.peers[number - 1])
    }

    /// Associates each of the endpoint's connections with its scripted peer, by connection ID.
    fn match_connections(&mut self) {
        for (index, connection) in self.device.connections.iter().enumerate() {
            let cid = connection.core.peer_cid();
            for peer in self.peers.iter_mut().filter(|peer| Some(peer.cid) == cid) {
                peer.connection = Some(index);
            }
        }
    }

    fn expect(&mut self, packet: &Notation, from: Time, to: Time) -> Result<(), String> {
        let to = to + TOLERANCE;
        loop {
            while let Some((sent, seen)) = self.next_sent()? {
                if self.is_ignored(&seen) && packet.matches(&seen).is_err() {
                    continue;
                }
                packet
                    .matches(&seen)
                    .map_err(|what| format!("{what}\n  the endpoint sent {seen}"))?;
                if sent.at + TOLERANCE < from || sent.at > to {
                    return Err(format!(
                        "the packet was sent at {:?}",
                        Device::since_start(sent.at)
                    ));
                }
                self.last = sent.at;
                return Ok(());
            }
            match self.device.deadline() {
                Some(due) if due <= to => self.device.advance(due)?,
                _ => return Err("the expected packet was not sent".to_owned()),
            }
        }
    }

    /// Dequeues and decodes the next packet that the endpoint sent.
    fn next_sent(&mut self) -> Result<Option<(Sent, Notation)>, String> {
        let Some(sent) = self.device.sent.pop_front() else {
            return Ok(None);
        };
        let number = self.receiver(&sent);
        let mut seen = self.peers[number].read(sent.to, &sent.bytes)?;
        if self.peers.len() > 1 {
            seen.set("conn", number + 1);
        }
        self.log
            .push(format!("{:?} > {seen}", Device::since_start(sent.at)));
        self.report.emitted += 1;
        Ok(Some((sent, seen)))
    }

    /// Returns the index of the peer that a packet is addressed to, or 0 for an unknown ID.
    fn receiver(&self, sent: &Sent) -> usize {
        let dcid = aqueduct::protocol::wire::peek(&sent.bytes)
            .ok()
            .and_then(|header| header.dcid);
        self.peers
            .iter()
            .position(|peer| Some(peer.cid) == dcid)
            .unwrap_or(0)
    }

    fn is_ignored(&self, seen: &Notation) -> bool {
        self.ignored
            .iter()
            .any(|ignored| ignored.covers(seen).is_ok())
    }

    pub(super) fn ignore(&mut self, packet: Option<Notation>) {
        match packet {
            Some(packet) => self.ignored.push(packet),
            None => self.ignored.clear(),
        }
    }

    /// Fails if any sent packet was neither expected nor ignored.
    pub(super) fn expect_no_packets(&mut self) -> Result<(), String> {
        while let Some((sent, seen)) = self.next_sent()? {
            if !self.is_ignored(&seen) {
                let at = Device::since_start(sent.at);
                return Err(format!("unexpected packet at {at:?}: {seen}"));
            }
        }
        Ok(())
    }
}
