//! [`State`]: the result of all applied entries, which is the same on every node.

use aqueduct_rpc::msg::{Codec, Postcard};

use super::entry::{Command, Entry, Operation, Outcome, Payload, Stage};
use crate::machine::sessions::{Lookup, Sessions};
use crate::machine::{Machine, Response, Versions};
use crate::types::applied::Applied;

/// The largest response that a session keeps.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(super) struct State {
    pub(super) applied: Applied,
    pub(super) stage: Stage,
    pub(super) sessions: Sessions,
    /// False only if it is known that no command has been applied.
    pub(super) has_commands: bool,
    /// It has the version of `stage`.
    pub(super) machine: Box<dyn Machine>,
}

impl State {
    pub(super) fn new(versions: &Versions) -> Self {
        State {
            applied: Applied::default(),
            stage: Stage::Bare,
            sessions: Sessions::default(),
            has_commands: false,
            machine: (versions.first().default)(),
        }
    }

    /// Applies the next entry. It fails if this program cannot read the entry.
    pub(super) fn apply(
        &mut self,
        versions: &Versions,
        Entry { log_id, payload }: Entry,
    ) -> Result<Outcome, String> {
        self.applied.last = Some(log_id);
        match payload {
            Payload::Blank => {}
            Payload::Bare(encoded) => return self.execute(0, &encoded),
            Payload::Membership(members) => self.applied.set_members(members),
            Payload::V1(Operation::Upgrade(version)) => self.upgrade(versions, version)?,
            Payload::V1(Operation::Open(nonce)) => {
                return Ok(Outcome::Opened(self.sessions.open(nonce, log_id.index)));
            }
            Payload::V1(Operation::Command(command)) => return self.execute_once(&command),
        }
        Ok(Outcome::None)
    }

    pub(super) fn upgrade(&mut self, versions: &Versions, to: usize) -> Result<(), String> {
        if Stage::Version(to) > self.stage {
            let old = std::mem::replace(&mut self.machine, (versions.get(to)?.default)());
            self.machine = versions.convert(old, self.stage.version(), to);
            self.stage = Stage::Version(to);
        }
        Ok(())
    }

    fn execute_once(&mut self, command: &Command) -> Result<Outcome, String> {
        let Some((session, seq, ack_below)) = command.key else {
            return self.execute(command.version, &command.encoded);
        };
        let index = self.applied.index();
        match self.sessions.look_up(session, seq, ack_below, index) {
            Lookup::Applied(kept) => return Postcard.decode(&kept).map_err(|it| it.to_string()),
            Lookup::Expired => return Ok(Outcome::Expired),
            Lookup::New => {}
        }
        let mut outcome = self.execute(command.version, &command.encoded)?;
        if let Outcome::Applied(_, response) = &mut outcome {
            limit(response);
            let kept = Postcard
                .encode_unchecked(&outcome)
                .map_err(|it| it.to_string())?;
            self.sessions.record(session, seq, kept);
        }
        Ok(outcome)
    }

    fn execute(&mut self, version: usize, command: &[u8]) -> Result<Outcome, String> {
        if version != self.stage.version() {
            return Ok(Outcome::Outdated);
        }
        self.has_commands = true;
        let index = self.applied.index();
        let response = self
            .machine
            .apply_encoded(index, command)
            .map_err(|error| {
                format!("this version of the program cannot decode command {index}: {error}")
            })?;
        Ok(Outcome::Applied(version, response))
    }
}

impl Clone for State {
    fn clone(&self) -> Self {
        State {
            applied: self.applied.clone(),
            stage: self.stage,
            sessions: self.sessions.clone(),
            has_commands: self.has_commands,
            machine: self.machine.duplicate(),
        }
    }
}

fn limit(response: &mut Response) {
    let bytes = response.as_ref().map_or(0, |it| it.len());
    if bytes > RESPONSE_BYTES_MAX {
        *response = Err(format!(
            "it has {bytes} bytes; the limit is {RESPONSE_BYTES_MAX}"
        ));
    }
}
