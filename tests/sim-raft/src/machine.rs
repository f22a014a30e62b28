//! Connects the replicated state machine to Raft as the server does, and records every applied entry.

use std::io::{self, Read};

use raft::{Machine, Members};
use state::{Entry, Reply, State};
use types::{NodeId, Reason, Refusal};

use crate::bugs::InjectedBug;
use crate::recorder::Recorder;

pub(crate) struct SimMachine {
    node: NodeId,
    state: State,
    recorder: Recorder,
    bug: Option<InjectedBug>,
}

impl SimMachine {
    pub(crate) fn new(node: NodeId, recorder: Recorder, bug: Option<InjectedBug>) -> Self {
        Self { node, state: State::new(), recorder, bug }
    }
}

impl Machine for SimMachine {
    type Snapshot = State;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Vec<u8> {
        let Ok(proposal) = state::codec::decode_proposal(payload) else {
            self.recorder.record_violation(format!("cannot decode entry {index}"));
            return Vec::new();
        };
        let entry = Entry { index, proposal };
        let before = self.state.clone();
        let outcome = match self.bug {
            Some(InjectedBug::DedupeOff) => {
                let mut without_request = entry.clone();
                without_request.proposal.request = None;
                self.state.apply(&without_request)
            }
            Some(InjectedBug::Diverge) if self.node == NodeId(2) && index.is_multiple_of(97) => {
                let mut other = entry.clone();
                other.index += 1;
                self.state.apply(&other)
            }
            _ => self.state.apply(&entry),
        };
        self.recorder.record_apply(self.node, payload, (&before, &self.state), &entry, &outcome);
        state::codec::encode_reply(&outcome.reply)
    }

    fn on_membership_applied(&mut self, _: u64, _: &Members) {}

    fn snapshot(&self) -> State {
        self.state.clone()
    }

    fn write_snapshot(state: &State, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        state::write_snapshot(state, out)
    }

    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.state = state::read_snapshot(input).map_err(io::Error::other)?;
        self.recorder.check_snapshot(self.node, &self.state);
        Ok(())
    }
}

/// Decodes the reply that the proposer of an entry receives.
pub(crate) fn decode_reply(bytes: &[u8]) -> Result<Reply, Refusal> {
    state::codec::decode_reply(bytes).unwrap_or_else(|_| Err(Refusal::new(Reason::Internal, "cannot decode reply")))
}
