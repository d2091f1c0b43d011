//! Chooses a client's carrier (docs/internals/ARCHITECTURE.md, "Reachability").
//!
//! An *outage* lasts from a probe timeout until an ACK arrives on the carrier in use. Meanwhile the
//! client keeps probing there, and puts *candidates* on trial: a new port, each other address of
//! the peer, and the other transport. While a link is in use, an ACK of new packets on another
//! carrier restarts the outage.
//!
//! The `schedule` module has the usual times. These events change them:
//!
//! | Event | Trial |
//! |---|---|
//! | The host's route changes | A round at once |
//! | An ICMP error, a stall, or the end of a link | A link at once |
//! | An outage within 30 s of a move to a new port | A link after half a step |
//! | An ICMP error in a pool | A new port at once |
//! | The first SYN is unanswered | A link after 250 ms, and new ports at the usual times |
//! | A SYN gets an ICMP error | A link at once, for at most 2 s |
//! | An open link is silent | A second link after 8 s |
//! | UNKNOWN from another process in a pool | A `search`, which takes the place of the trials over UDP |
//!
//! Invariant: a candidate carries only probes, and the carrier in use stays open and is read, until
//! the peer has answered on the candidate.

mod schedule;
mod search;
mod slots;
mod udp_check;

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use self::schedule::step;
use self::schedule::{HEAD_START, Schedule};
pub(super) use self::search::Miss;
use self::search::{PORTS_PER_SERVER, SEARCH_LIFE, Search};
use self::slots::{CARRIERS, Slots, State};
pub(super) use self::udp_check::Activity;
use self::udp_check::UdpCheck;
use super::carrier::{Carrier, Carriers, LinkAction, LinkId, Trial};
use super::context::{Action, Situation, Stage, Unknown};
use crate::time::Time;
use crate::wire::{PacketNumber, Transport};

/// How long a replaced carrier stays open.
const REPLACED_LIFE: Duration = Duration::from_secs(10);
/// The least time that a link gets to connect, and again to be answered.
const LINK_LIFE_MIN: Duration = Duration::from_secs(4);
/// The least time between two links, if the peer ends each as soon as it is in use.
const LINK_GAP_MIN: Duration = Duration::from_millis(100);
/// How long a trial over UDP stays open, unless the next replaces it. A new path may have an RTT of
/// several seconds.
const TRIAL_LIFE: Duration = Duration::from_secs(6);
/// If UDP fails this soon after a move to a new port, the path may pass only the start of each
/// flow. TCP is then tried first.
const RELAPSE_SPAN: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Routes {
    in_use: Carrier,
    slots: Slots,
    outage: Option<Schedule>,
    /// The driver calls [`Routes::poll_spare`].
    pub(super) has_failover: bool,
    /// That call has work to do.
    pub(super) is_spare_due: bool,
    spare: Option<SpareRoute>,
    /// It ends with its outage. While it has its turn, its ports are the spare on trial.
    #[serde(skip)]
    search: Option<Box<Search>>,
    /// Set if the client may use TCP.
    fallback: Option<Fallback>,
}

/// Where the spare socket on trial leads.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct SpareRoute {
    #[serde(with = "super::route::address")]
    remote: SocketAddr,
    is_new_path: bool,
}

impl From<Trial> for SpareRoute {
    fn from(
        Trial {
            remote,
            is_new_path,
        }: Trial,
    ) -> Self {
        SpareRoute {
            remote,
            is_new_path,
        }
    }
}

/// A search that has ended without its server.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndedSearch {
    pub miss: Miss,
    pub remote: SocketAddr,
    /// The latest UNKNOWN on the route in use.
    pub on_route: Option<Unknown>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Fallback {
    /// The client never uses UDP.
    is_only: bool,
    /// The link for the next trial. The other is the one last used.
    candidate: LinkId,
    check: UdpCheck,
    wants_check: bool,
    /// When the connection last moved to a new UDP port.
    rebound_at: Option<Time>,
    /// This host's route has changed, which the link in use may not have survived.
    has_new_route: bool,
    /// The local address of the link that carried the handshake.
    first_local: Option<SocketAddr>,
}

/// What the choice of a carrier needs to know from the other parts of reachability.
#[derive(Clone, Copy, Debug)]
pub(super) struct Health {
    pub heard_at: Time,
    /// UDP carries probes, but no data.
    pub is_stalled: bool,
    pub activity: Activity,
}

/// The part that a carrier plays.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    InUse,
    Candidate,
    Unused,
}

impl Routes {
    /// Creates the state of a client that uses only UDP.
    pub(super) fn new(has_failover: bool) -> Self {
        let mut slots = Slots::default();
        slots[Carrier::Socket].state = State::InUse;
        Routes {
            in_use: Carrier::Socket,
            slots,
            outage: None,
            has_failover,
            is_spare_due: false,
            spare: None,
            search: None,
            fallback: None,
        }
    }

    /// Lets a connecting client use TCP. Until its SYNACK arrives, it is in an outage.
    pub(super) fn enable_tcp(&mut self, is_only: bool, is: &Situation) {
        self.fallback = Some(Fallback {
            is_only,
            candidate: LinkId::First,
            check: UdpCheck::default(),
            wants_check: false,
            rebound_at: None,
            has_new_route: false,
            first_local: None,
        });
        if is_only {
            self.slots[Carrier::Socket].close();
            self.in_use = Carrier::Link(LinkId::Second);
        }
        self.suspect(is).advance_fallback(is.now + HEAD_START);
    }

    // --- questions ---

    pub(super) fn in_use(&self) -> Carrier {
        self.in_use
    }

    pub(super) fn role(&self, carrier: Carrier) -> Role {
        match self.slots[carrier].state {
            State::InUse => Role::InUse,
            State::Opening | State::Trial { .. } => Role::Candidate,
            State::Closed | State::Replaced => Role::Unused,
        }
    }

    /// Returns whether the link in use has ended, so that no proven route is left.
    pub(super) fn is_lost(&self) -> bool {
        self.role(self.in_use) != Role::InUse
    }

    pub(super) fn is_in_outage(&self) -> bool {
        self.outage.is_some()
    }

    /// Returns whether this equals a new state, and so can be freed.
    pub(super) fn is_at_rest(&self) -> bool {
        let has_spare = self.is_spare_due || self.slots[Carrier::Spare].state != State::Closed;
        self.fallback.is_none()
            && self.outage.is_none()
            && !has_spare
            && self.due_probes().next().is_none()
    }

    pub(super) fn is_tcp_only(&self) -> bool {
        self.fallback.as_ref().is_some_and(|it| it.is_only)
    }

    /// Returns the link for the next trial, or `None` if the client does not use TCP.
    pub(super) fn candidate_link(&self) -> Option<LinkId> {
        self.fallback.as_ref().map(|it| it.candidate)
    }

    pub(super) fn first_link_addr(&self) -> Option<SocketAddr> {
        self.fallback.as_ref()?.first_local
    }

    /// Returns whether there is a reason to leave the carrier in use for `candidate`.
    fn needs(&self, candidate: Carrier, health: Health) -> bool {
        match (candidate.transport(), &self.outage) {
            // The route in use has worked since an earlier outage, whose trial a slow server may answer late.
            (Transport::Udp, Some(outage)) => self.slots[candidate].since >= outage.began(),
            (Transport::Udp, None) => false,
            (Transport::Tcp, outage) => outage.is_some() || health.is_stalled,
        }
    }

    fn may_probe(&self, is: &Situation) -> bool {
        self.has_failover && is.stage == Stage::Confirmed
    }

    fn may_try_port(&self, is: &Situation) -> bool {
        self.has_failover && is.may_change_port() && !self.is_tcp_only()
    }

    fn may_fall_back(&self, is: &Situation) -> bool {
        let is_over_tcp = self.in_use.transport() == Transport::Tcp;
        self.fallback.is_some()
            && !self.is_displaced()
            && match is.stage {
                Stage::SynSent => true,
                Stage::Tls => is.peer_has_tcp && !is_over_tcp,
                Stage::Confirming | Stage::Confirmed => is.peer_has_tcp || is_over_tcp,
                Stage::Closed => false,
            }
    }

    // --- outages ---

    /// Starts an outage, unless one is in progress.
    pub(super) fn suspect(&mut self, is: &Situation) -> &mut Schedule {
        let rebound_at = self.fallback.as_ref().and_then(|it| it.rebound_at);
        let (step, is_lost) = (schedule::step(is), self.is_lost());
        self.outage.get_or_insert_with(|| {
            let mut schedule = Schedule::new(is.now, step);
            if is_lost {
                schedule.advance_fallback(is.now);
            } else if rebound_at.is_some_and(|at| is.now < at + RELAPSE_SPAN) {
                schedule.advance_fallback(is.now + step / 2);
            }
            schedule
        })
    }

    /// Handles a timeout of the carrier in use. It checks for a new route, and allows one
    /// more probe on a candidate.
    pub(super) fn on_unanswered(&mut self, is: &Situation) {
        self.slots[self.in_use].wants_probe |=
            self.suspect(is).on_timeout(is.now) && self.may_probe(is);
        self.is_spare_due |= self.may_try_port(is);
        if let Some(link) = self.candidate_link() {
            self.slots[Carrier::Link(link)].repeat_probe(is.now);
        }
    }

    pub(super) fn longest_wait(&self, is: &Situation) -> Option<Duration> {
        Some(
            self.outage
                .as_ref()
                .filter(|_| self.may_probe(is))?
                .longest_wait(is),
        )
    }

    /// Handles an ACK that proves the carrier in use. After a lasting outage, one more probe tells the
    /// peer that the path works, because its own next retransmission may be a minute away.
    pub(super) fn on_ack(&mut self) {
        if let Some(has_lasted) = self.outage.as_ref().map(Schedule::has_lasted) {
            self.end_outage();
            self.slots[self.in_use].wants_probe = has_lasted;
        } else if let Some(fallback) = &mut self.fallback {
            fallback.has_new_route = false;
        }
    }

    /// Ends the outage. Candidates stay open, because the server may yet answer on one.
    pub(super) fn end_outage(&mut self) {
        self.outage = None;
        self.end_search();
        self.slots[self.in_use].wants_probe = false;
        if let Some(fallback) = &mut self.fallback {
            fallback.has_new_route = false;
        }
    }

    pub(super) fn outage(&mut self) -> Option<&mut Schedule> {
        self.outage.as_mut()
    }

    /// Handles a new local address or route. An outage continues with a trial at once.
    pub(super) fn on_new_route(&mut self, now: Time) {
        self.end_search();
        if let Some(outage) = &mut self.outage {
            outage.earliest_search = now;
            outage.restart_trials(now);
            outage.restart_fallback(now + HEAD_START);
        }
        if let Some(fallback) = &mut self.fallback {
            fallback.has_new_route = true;
        }
    }

    // --- searches ---

    pub(super) fn is_searching(&self) -> bool {
        self.search.is_some()
    }

    /// Returns whether the trials of this outage may all have led to one dead server of a pool by chance.
    pub(super) fn has_few_trials(&self, is: &Situation) -> bool {
        let is_few = |it: &Schedule| it.trials < PORTS_PER_SERVER;
        is.is_peer_in_pool && self.may_try_port(is) && self.outage.as_ref().is_some_and(is_few)
    }

    pub(super) fn is_displaced(&self) -> bool {
        (self.search.as_ref()).is_some_and(|it| it.on_route().is_some())
    }

    pub(super) fn has_search_turn(&self) -> bool {
        self.search.as_ref().is_some_and(|it| it.has_turn())
    }

    /// Handles an UNKNOWN on the socket in use.
    pub(super) fn on_displaced(&mut self, remote: SocketAddr, unknown: Unknown, is: &Situation) {
        if self.search.as_ref().is_some_and(|it| it.remote() != remote) {
            self.end_search();
        }
        let may_search = self.may_try_port(is) && is_from_pool(unknown, is);
        if self.search.is_none() && may_search && !self.suspect(is).is_missed {
            self.search = Some(Box::new(Search::new(remote, unknown, is)));
        }
        if let Some(search) = &mut self.search {
            search.on_displaced(unknown);
            self.is_spare_due = true;
        }
    }

    /// Handles an UNKNOWN on a spare socket.
    pub(super) fn on_unknown_on_trial(
        &mut self,
        remote: SocketAddr,
        unknown: Unknown,
        is: &Situation,
    ) {
        let is_valid = unknown.is_outstanding && self.slots[Carrier::Spare].is_on_trial();
        let is_due = (self.outage.as_ref()).is_some_and(|it| it.earliest_search <= is.now);
        match &mut self.search {
            Some(search) => search.on_answer(unknown),
            None if is_valid && is_due && is_from_pool(unknown, is) => {
                self.search = Some(Box::new(Search::new(remote, unknown, is)));
            }
            None => return,
        }
        self.is_spare_due = true;
    }

    pub(super) fn end_search(&mut self) {
        if self.search.take().is_some_and(|it| it.has_turn()) {
            self.close(Carrier::Spare);
        }
    }

    /// Starts the turn of a search, or ends the search.
    pub(super) fn poll_search(
        &mut self,
        carriers: &mut impl Carriers,
        is: &Situation,
    ) -> Option<EndedSearch> {
        let (search, outage) = (self.search.as_mut()?, self.outage.as_mut()?);
        let had_turn = search.has_turn();
        let Some(miss) = search.poll(carriers, is) else {
            if search.has_turn() && !had_turn {
                let slot = &mut self.slots[Carrier::Spare];
                slot.enter(State::Trial { probe_at: None }, is.now, None);
                slot.order = None;
            }
            return None;
        };
        let (remote, on_route) = (search.remote(), search.on_route());
        // The server may be dead, and the outage endless. So the pauses double.
        outage.earliest_search = is.now + SEARCH_LIFE.max(is.now - outage.began());
        if on_route.is_some() && miss != Miss::Silence {
            outage.is_missed = true;
            outage.resume(is.now, None);
        }
        self.end_search();
        Some(EndedSearch {
            miss,
            remote,
            on_route,
        })
    }

    pub(super) fn on_trial_sent(&mut self, number: PacketNumber) {
        if let Some(search) = &mut self.search {
            search.on_probe_sent(number);
        }
    }

    // --- timers ---

    pub(super) fn deadline(&self, activity: Activity, is: &Situation) -> Option<Time> {
        let slots = CARRIERS.iter().map(|it| self.slots[*it].deadline());
        let Some(outage) = &self.outage else {
            return slots.chain([self.check_at(activity, is)]).flatten().min();
        };
        let may_try = self.may_try_port(is) && !self.is_spare_due;
        let times = [
            self.restart_at(is),
            match &self.search {
                Some(search) => search.deadline(),
                None => outage.trial_at(),
            }
            .filter(|_| may_try),
            self.may_fall_back(is).then(|| outage.fallback_at()),
        ];
        slots.chain(times).flatten().min()
    }

    /// Returns when an outage needs a probe because nothing is in flight, so that no timeout will come.
    fn restart_at(&self, is: &Situation) -> Option<Time> {
        let outage = self
            .outage
            .as_ref()
            .filter(|_| self.may_probe(is) && is.packets_in_flight == 0);
        outage.map(Schedule::restart_at)
    }

    fn check_at(&self, activity: Activity, is: &Situation) -> Option<Time> {
        let fallback = self.fallback.as_ref().filter(|it| !it.is_only)?;
        let is_on_link = self.in_use != Carrier::Socket && !self.is_lost();
        (is_on_link && is.is_open() && !self.is_in_outage())
            .then(|| fallback.check.deadline(activity))?
    }

    /// Closes the carriers whose time is over. Returns true if one was a link on trial.
    pub(super) fn expire(&mut self, now: Time) -> bool {
        let mut has_link_failed = false;
        for carrier in CARRIERS {
            let slot = &mut self.slots[carrier];
            if slot.until.is_some_and(|at| at <= now) {
                has_link_failed |= slot.is_candidate() && carrier.transport() == Transport::Tcp;
                self.close(carrier);
            }
        }
        has_link_failed
    }

    /// Starts the trials and requests the probes that are due.
    pub(super) fn on_timeout(&mut self, health: Health, is: &Situation) {
        self.is_spare_due |= self.may_try_port(is) && self.is_in_outage();
        if self.restart_at(is).is_some_and(|at| at <= is.now) {
            self.slots[self.in_use].wants_probe = true;
            self.on_unanswered(is);
        }
        if self.may_fall_back(is)
            && self
                .outage
                .as_mut()
                .is_some_and(|it| it.take_due_fallback(is.now))
        {
            self.try_fallback(health, is);
        }
        for carrier in CARRIERS {
            self.probe_trial(carrier, self.needs(carrier, health), is);
        }
        let is_check_due = (self.check_at(health.activity, is)).is_some_and(|at| at <= is.now);
        if let Some(fallback) = self.fallback.as_mut().filter(|_| is_check_due) {
            fallback.check.on_sent(is.now);
            fallback.wants_check = true;
        }
    }

    /// Tries the other transport. A link that is still open gets a rival only after a long silence,
    /// because a new link cannot cure congestion.
    fn try_fallback(&mut self, health: Health, is: &Situation) {
        let is_on_udp = self.in_use == Carrier::Socket;
        if !is_on_udp && !self.is_tcp_only() {
            self.slots[Carrier::Socket].start_trial(is.now, Some(TRIAL_LIFE));
        }
        let is_silent = is.now >= health.heard_at + (LINK_LIFE_MIN * 2).max(is.pto * 4);
        let has_new_route = self.fallback.as_ref().is_some_and(|it| it.has_new_route);
        if is_on_udp || self.is_lost() || is_silent || has_new_route {
            self.try_link(is);
        }
    }

    /// Opens a link, unless one is a candidate already.
    pub(super) fn try_link(&mut self, is: &Situation) {
        let Some(link) = self.candidate_link().filter(|_| self.may_fall_back(is)) else {
            return;
        };
        let slot = &mut self.slots[Carrier::Link(link)];
        if !slot.is_candidate() {
            slot.enter(State::Opening, is.now, link_life(is));
            slot.order = Some(LinkAction::Open);
        }
    }

    /// Requests a trial's PROBE if one is due.
    fn probe_trial(&mut self, carrier: Carrier, is_needed: bool, is: &Situation) {
        let slot = &mut self.slots[carrier];
        if slot.take_due_probe(is.now) {
            slot.wants_probe |= is_needed;
            // A connect has no probe timeout, and a server with a full backlog ignores its SYN. Over
            // UDP, the socket in use repeats that.
            if is.stage == Stage::SynSent && carrier != Carrier::Spare {
                slot.repeat_probe(is.now + schedule::step(is));
            }
        }
    }

    fn close(&mut self, carrier: Carrier) {
        self.slots[carrier].close();
        self.is_spare_due |= self.slots[Carrier::Spare].order.is_some();
    }

    // --- the driver ---

    /// Closes or opens the spare socket. Returns where to send a PROBE from it, if one is due.
    pub(super) fn poll_spare(
        &mut self,
        carriers: &mut impl Carriers,
        is: &Situation,
    ) -> Option<SocketAddr> {
        self.is_spare_due = false;
        if self.slots[Carrier::Spare].order.take().is_some() {
            carriers.close_spare();
        }
        if let Some(search) = &mut self.search {
            let opened = search.open_port(carriers, is);
            self.spare = opened.map(SpareRoute::from).or(self.spare);
            // Each probe has a port of its own, so it needs a call of its own.
            self.is_spare_due = search.select_port(carriers, is);
            return self.is_spare_due.then(|| search.remote());
        }
        let outage = self.outage.as_mut()?;
        let count_max = match is.stage {
            // Each further address of the peer has a connect of its own. Later trials would replace
            // every retransmission, and only the port in use can await a slow response.
            Stage::SynSent => usize::from(outage.trials < PORTS_PER_SERVER),
            Stage::Confirming | Stage::Confirmed => usize::MAX,
            Stage::Tls | Stage::Closed => return None,
        };
        if let Some(trial) = outage.open_due_trial(is.now, count_max, carriers) {
            self.spare = Some(trial.into());
            self.slots[Carrier::Spare].start_trial(is.now, Some(TRIAL_LIFE));
            self.probe_trial(Carrier::Spare, true, is);
        }
        let wants_probe = std::mem::take(&mut self.slots[Carrier::Spare].wants_probe);
        self.spare.filter(|_| wants_probe).map(|it| it.remote)
    }

    pub(super) fn poll_link(&mut self) -> Option<(LinkId, LinkAction)> {
        let mut links = [LinkId::First, LinkId::Second].into_iter();
        links.find_map(|it| Some((it, self.slots[Carrier::Link(it)].order.take()?)))
    }

    /// Returns the carriers, other than the spare socket, on which a PROBE is due.
    pub(super) fn due_probes(&self) -> impl Iterator<Item = Carrier> {
        CARRIERS
            .into_iter()
            .filter(|it| *it != Carrier::Spare && self.slots[*it].wants_probe)
    }

    pub(super) fn poll_probe(&mut self) -> Option<Carrier> {
        let carrier = self.due_probes().next()?;
        self.slots[carrier].wants_probe = false;
        Some(carrier)
    }

    pub(super) fn poll_check(&mut self) -> bool {
        (self.fallback.as_mut()).is_some_and(|it| std::mem::take(&mut it.wants_check))
    }

    pub(super) fn on_link_connected(&mut self, link: Carrier, local: SocketAddr, is: &Situation) {
        if self.slots[link].state == State::Opening {
            self.slots[link].start_trial(is.now, link_life(is));
            if let (Some(fallback), Stage::SynSent) = (&mut self.fallback, is.stage) {
                fallback.first_local = Some(local);
            }
        }
    }

    /// Handles the end of a link, and returns the role that it had.
    pub(super) fn on_link_ended(&mut self, link: Carrier, is: &Situation) -> Role {
        let (role, since) = (self.role(link), self.slots[link].since);
        self.close(link);
        if role == Role::InUse {
            (self.suspect(is)).restart_fallback(is.now.max(since + LINK_GAP_MIN));
        }
        role
    }

    // --- moves ---

    /// Returns whether to accept a challenge on a carrier that is not in use. Accepting it moves
    /// the client, and its response moves the server. With `is_offer`, the server still sends on
    /// the carrier in use, so the client moves only if it has a reason.
    pub(super) fn accepts_challenge(
        &mut self,
        via: Carrier,
        is_offer: bool,
        health: Health,
        is: &Situation,
    ) -> bool {
        if self.slots[via].is_on_trial() && (!is_offer || self.needs(via, health)) {
            return true;
        }
        let fallback = self.fallback.as_mut().filter(|_| via == Carrier::Socket);
        let is_proven = fallback.is_some_and(|it| it.check.on_answer(is.now, is.pto));
        if is_proven {
            self.slots[via].start_trial(is.now, Some(Duration::ZERO));
        }
        is_proven
    }

    /// Keeps the handshake on the UDP socket that has delivered the first SYNACK. The other one closes,
    /// because it may lead to another server.
    pub(super) fn on_udp_syn_ack(&mut self, via: Carrier, is: &Situation) {
        if via == Carrier::Spare {
            self.move_to(via, is);
        }
        self.end_outage();
        self.close(Carrier::Spare);
        if let Some(fallback) = &mut self.fallback {
            fallback.first_local = None;
            self.slots[Carrier::Link(fallback.candidate)].close();
        }
    }

    /// Moves to a candidate on which the peer has answered. The spare socket takes the place of the
    /// connection's socket.
    pub(super) fn move_to(&mut self, via: Carrier, is: &Situation) -> Action {
        let (now, is_spare) = (is.now, via == Carrier::Spare);
        let port = self
            .search
            .take_if(|_| is_spare)
            .and_then(|it| it.oldest_port());
        let (old, waited) = (self.in_use, now - port.unwrap_or(self.slots[via].since));
        let is_new_path = old.transport() != via.transport()
            || (is_spare && self.spare.is_some_and(|it| it.is_new_path));
        self.end_outage();
        for carrier in CARRIERS.into_iter().filter(|it| is_spare || *it != via) {
            if carrier == via || self.role(carrier) == Role::InUse {
                self.slots[carrier].enter(State::Replaced, now, Some(REPLACED_LIFE));
            } else if self.slots[carrier].is_candidate() {
                self.close(carrier);
            }
        }
        self.in_use = if is_spare { Carrier::Socket } else { via };
        self.slots[self.in_use].enter(State::InUse, now, None);
        if let Some(fallback) = &mut self.fallback {
            fallback.rebound_at = (is_spare && !is_new_path).then_some(now);
            if let Carrier::Link(link) = via {
                fallback.candidate = link.other();
                if is_new_path {
                    fallback.check.start(now);
                }
            }
        }
        // After a change of this host's address, a search is the first use of the new path.
        match is_new_path || (port.is_some() && is.srtt.is_none()) {
            // The trial and its answer are a round trip on the new path, as a handshake is.
            // A return to UDP gives no sample, because it may follow a check, which is not timed.
            true => Action::Moved((via != Carrier::Socket).then_some(waited)),
            false => Action::Rebound,
        }
    }
}

/// Returns whether an UNKNOWN may come from another server of the peer's pool.
fn is_from_pool(unknown: Unknown, is: &Situation) -> bool {
    is.is_peer_in_pool && !unknown.is_from_peer
}

/// Returns how long a link may take for one state. During a connect, the connect timeout applies.
fn link_life(is: &Situation) -> Option<Duration> {
    (is.stage != Stage::SynSent).then(|| LINK_LIFE_MIN.max(is.pto * 4))
}
