//! Draws a [`Trouble`]: faults that interrupt a procedure, while every directory stays intact.

use std::time::Duration;

use aqueduct_testkit::random::Random;

use super::faults::Fault;

#[derive(Clone, Debug)]
pub(super) struct Trouble {
    pub(super) procedure: Procedure,
    /// The node that the procedure is about.
    pub(super) subject: Role,
    /// A fault that has begun just before the procedure.
    pub(super) background: Option<(Role, Fault)>,
    pub(super) moment: Moment,
    pub(super) blows: Vec<Blow>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Procedure {
    None,
    /// Replaces the node with an empty one, as the manual says.
    Replace,
    /// Removes the node while it runs.
    Leave,
    /// Removes it and one more, which takes a joint consensus.
    LeaveWith(Role),
    /// Shuts it down, so that a leader hands over, and starts it again.
    Restart,
    /// Starts it after it has missed entries, which may take a snapshot.
    CatchUp,
}

/// A node, as of the start of the round.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Role {
    Leader,
    /// The node that was the only member, if there was one.
    Founder,
    /// One of the nodes that do not lead, counted in a circle.
    Follower(usize),
}

/// When the faults begin. That is at the end of the procedure at the latest.
#[derive(Clone, Copy, Debug)]
pub(super) enum Moment {
    Start,
    /// When a node starts the sync with this number, counted from the start of the procedure.
    Sync(Role, usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Blow {
    pub(super) at: Role,
    pub(super) fault: Fault,
    /// The time after the moment at which it begins.
    pub(super) delay: Duration,
    /// Without a duration, it lasts until the cluster has been tried with it.
    pub(super) duration: Option<Duration>,
}

pub(super) fn draw(random: &mut Random) -> Trouble {
    let (procedure, likely, syncs) = match random.below(12) {
        0..4 => (Procedure::Replace, Role::Founder, 30),
        4..7 => (Procedure::Leave, Role::Leader, 2),
        7 => (Procedure::LeaveWith(role(random)), Role::Leader, 3),
        8 => (Procedure::Restart, Role::Leader, 2),
        9 => (Procedure::CatchUp, role(random), 12),
        _ => (Procedure::None, Role::Leader, 1),
    };
    let subject = mostly(likely, random);
    let moment = match random.below(syncs + 2) {
        0 | 1 => Moment::Start,
        number => Moment::Sync(mostly(subject, random), number - 2),
    };
    let background = (Role::Follower(random.below(4)), fault(random));
    let mut blows = vec![blow(mostly(subject, random), Duration::ZERO, random)];
    while blows.len() < 3 && random.happens(0.5) {
        let delay = millis(random, &[0, 50, 300, 1_500]);
        blows.push(blow(role(random), delay, random));
    }
    Trouble {
        procedure,
        subject,
        background: random.happens(0.35).then_some(background),
        moment,
        blows,
    }
}

fn blow(at: Role, delay: Duration, random: &mut Random) -> Blow {
    let duration = millis(random, &[100, 400, 1_500, 1_500, 6_000]);
    Blow {
        at,
        fault: fault(random),
        delay,
        duration: random.happens(0.5).then_some(duration),
    }
}

fn fault(random: &mut Random) -> Fault {
    match random.below(14) {
        0..4 => Fault::Down,
        4..7 => Fault::HungDisk,
        7 => Fault::SlowDisk(millis(random, &[150, 700, 3_000])),
        8 | 9 => Fault::Paused,
        10 => Fault::Isolated,
        11 => Fault::Mute,
        12 => Fault::Deaf,
        _ => Fault::OneLink,
    }
}

fn mostly(likely: Role, random: &mut Random) -> Role {
    match random.happens(0.6) {
        true => likely,
        false => role(random),
    }
}

fn role(random: &mut Random) -> Role {
    match random.below(3) {
        0 => Role::Leader,
        _ => Role::Follower(random.below(4)),
    }
}

fn millis(random: &mut Random, choices: &[u64]) -> Duration {
    Duration::from_millis(choices[random.below(choices.len())])
}
