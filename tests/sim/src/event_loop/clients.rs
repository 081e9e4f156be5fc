//! The event handlers for clients: requests, timeouts, replies and retries.

use super::{HEAL_AT_US, QUIET_AT_US, SERVERS, SimEvent, Simulation};
use crate::check::Observation;
use crate::client::{ClientReaction, RequestBody, ServerReply};
use crate::machine::ClientOp;
use crate::server::RequestTicket;
use sealane_core::command::Command;
use sealane_core::time::Millis;
use sealane_proto::Wire;

/// A client request in flight.
pub(super) struct InFlightRequest {
    ticket: RequestTicket,
    server: u64,
    body: RequestBody,
}

impl Simulation {
    /// A client starts a request, or retries after a timeout.
    pub(super) fn client(&mut self, client: usize, number: u64, attempt: u64) {
        let (now, known) = (self.now, self.known);
        let Some(this) = self.clients.get_mut(client) else { return };
        if this.pending.is_none() && number == 0 {
            if now >= QUIET_AT_US {
                return;
            }
            if let Err(error) = this.begin(now) {
                return self.record_violation("servers-go-on", format!("a client could not go on: {error}"));
            }
        }
        let Some(pending) = &mut this.pending else { return };
        let current = pending.number == number && pending.attempt == attempt;
        if number != 0 && !current {
            return;
        }
        if pending.attempt > 0 {
            self.counts.retries += 1;
            // After a failed attempt, the simulated client switches to a random server in 70 % of cases.
            if self.random.permille(700) {
                this.server = self.random.pick(&SERVERS);
            }
        }
        pending.attempt += 1;
        let ticket = RequestTicket { client, number: pending.number, floor: known };
        let (body, attempt, number) = (pending.body.clone(), pending.attempt, pending.number);
        // Reads go to a random server, and commands to the presumed leader.
        let server = if matches!(body, RequestBody::Read) { self.random.pick(&SERVERS) } else { this.server };
        for delay in self.network.carry_client(&mut self.random) {
            let request = InFlightRequest { ticket, server, body: body.clone() };
            self.after(delay, SimEvent::Request(Box::new(request)));
        }
        let attempt_timeout = self.random.between(300_000, 900_000);
        self.after(attempt_timeout, SimEvent::Client { client, number, attempt });
    }

    /// Delivers a request to a server, which timestamps it with its own clock.
    pub(super) fn request(&mut self, request: InFlightRequest) {
        let InFlightRequest { ticket, server: id, body } = request;
        let at = Millis(1_000 + self.now / 1000 + id * 7);
        let Some(server) = self.servers.get_mut(&id) else { return };
        let server_reply = match body {
            RequestBody::Command(principal, action) => {
                let command = Command { min_version: action.version(), at, principal, action };
                server.propose(ticket, command.encode())
            }
            RequestBody::Read => {
                server.read(ticket);
                None
            }
        };
        if let Some(server_reply) = server_reply {
            self.reply(ticket, server_reply, 0);
        }
        self.schedule_round(id);
    }

    /// Sends a server's response to its client.
    pub(super) fn reply(&mut self, ticket: RequestTicket, server_reply: ServerReply, cost: u64) {
        for delay in self.network.carry_client(&mut self.random) {
            self.after(cost + delay, SimEvent::Answer(ticket, Box::new(server_reply.clone())));
        }
    }

    /// Delivers a response to its client.
    pub(super) fn answer(&mut self, ticket: RequestTicket, server_reply: &ServerReply) {
        let Some(client) = self.clients.get_mut(ticket.client) else { return };
        let Some(pending) = client.pending.as_ref().filter(|p| p.number == ticket.number) else { return };
        let (op, attempt, number) = (pending.op, pending.attempt, pending.number);
        let reaction = client.on_reply(server_reply);
        let next = match reaction {
            ClientReaction::Done(index) => {
                self.done(op, ticket, index, matches!(server_reply, ServerReply::Read(_)));
                0
            }
            ClientReaction::GivenUp => 0,
            ClientReaction::Retry => {
                let pause = self.random.between(5_000, 60_000);
                return self.after(pause, SimEvent::Client { client: ticket.client, number, attempt });
            }
            ClientReaction::Violation(what) => return self.record_violation("answers-make-sense", what),
        };
        // After the faults end, slow the clients down: few commands are needed, and every client must complete a request.
        let calm = self.now >= HEAL_AT_US;
        let pause =
            if calm { self.random.between(200_000, 800_000) } else { self.random.exponential(50_000) };
        self.after(pause, SimEvent::Client { client: ticket.client, number: next, attempt: 0 });
    }

    fn done(&mut self, op: ClientOp, ticket: RequestTicket, index: u64, read: bool) {
        self.trace.record(&[ticket.client as u64, ticket.number, index]);
        self.known = self.known.max(index);
        if read {
            self.counts.reads += 1;
            self.observe(&Observation::Read { server_state: index, floor: ticket.floor });
        } else {
            self.counts.acknowledged += 1;
            self.observe(&Observation::Acknowledged { op, index });
        }
    }
}
