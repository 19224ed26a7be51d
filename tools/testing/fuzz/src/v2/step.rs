//! The form of an input: the state of the member, and steps.

const STEP_HEAD_BYTES: usize = 3;
/// Further steps are ignored.
pub(super) const STEPS_MAX: usize = 24;
/// Bits of the first byte of an input.
pub(super) mod state {
    /// Authentication is enabled.
    pub const AUTH: u8 = 1;
    pub const NO_SPACE: u8 = 2;
    pub const CORRUPT: u8 = 4;
    /// The number of states.
    pub const ALL: u8 = 8;
}

/// Bits of the first byte of a step. The lowest ones are the number of the connection.
pub(super) mod who {
    /// The step advances the time by a number of seconds.
    pub const TIME: u8 = 0x80;
    /// The client closes its side of the connection after these bytes.
    pub const LEAVES: u8 = 0x40;
}

#[derive(Clone, Debug)]
pub(super) struct InputStep {
    pub(super) who: u8,
    pub(super) bytes: Vec<u8>,
}

impl InputStep {
    /// The seconds of a step that advances the time.
    pub(super) fn seconds(&self) -> u16 {
        self.bytes.first_chunk().map_or(1, |seconds| u16::from_le_bytes(*seconds))
    }
}

pub(super) fn steps(mut bytes: &[u8]) -> Vec<InputStep> {
    let mut steps = Vec::new();
    while let Some((&[who, low, high], rest)) = bytes.split_first_chunk::<STEP_HEAD_BYTES>() {
        let length = usize::from(u16::from_le_bytes([low, high])).min(rest.len());
        let (sent, rest) = rest.split_at(length);
        steps.push(InputStep { who, bytes: sent.to_vec() });
        bytes = rest;
    }
    steps
}

pub(super) fn encode(state: u8, steps: &[InputStep]) -> Vec<u8> {
    let mut bytes = vec![state];
    for InputStep { who, bytes: sent } in steps {
        let length = u16::try_from(sent.len()).unwrap_or(u16::MAX);
        bytes.push(*who);
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(&sent[..usize::from(length)]);
    }
    bytes
}
