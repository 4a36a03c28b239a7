//! Parses a datagram and removes single records from it.
//!
//! foca parses the datagram again, because it accepts no parsed data.

use std::ops::Range;

use foca::{Header, Message, State};

use super::bytes::{BytesError, Reader};
use super::codec::{Codec, LEFT};
use super::peer::Peer;

/// A parsed datagram.
#[derive(Debug)]
pub(super) struct ParsedPacket {
    pub(super) header: Header<Peer>,
    pub(super) records: Vec<Record>,
    count_offset: usize,
    tail_offset: usize,
}

/// One member record and its byte range in the datagram.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) member: foca::Member<Peer>,
    bytes: Range<usize>,
}

impl Record {
    /// Whether the record says that the member left cleanly.
    pub(super) fn is_leave(&self) -> bool {
        self.member.state() == State::Down && self.member.incarnation() == LEFT
    }
}

impl ParsedPacket {
    /// Reads the whole datagram, so that a datagram with errors is never applied in part.
    pub(super) fn read(codec: &Codec, payload: &[u8]) -> Result<Self, BytesError> {
        let mut reader = Reader::new(payload);
        let header = codec.read_header(&mut reader)?;
        let count_offset = payload.len() - reader.remaining();
        let mut records = Vec::new();
        let has_records = !matches!(header.message, Message::Announce | Message::TurnUndead | Message::Broadcast);
        if has_records {
            for _ in 0..reader.u16()? {
                let start = payload.len() - reader.remaining();
                let member = Codec::read_member(&mut reader)?;
                records.push(Record { member, bytes: start..payload.len() - reader.remaining() });
            }
        }
        let tail_offset = payload.len() - reader.remaining();
        if tail_offset < payload.len() && matches!(header.message, Message::Announce | Message::TurnUndead) {
            return Err(BytesError::InvalidField("length"));
        }
        Ok(Self { header, records, count_offset, tail_offset })
    }

    /// Returns the datagram with only the records that `keep` accepts, or `None` if it accepts all of them.
    pub(super) fn retain_records(&self, payload: &[u8], keep: impl Fn(&Record) -> bool) -> Option<Vec<u8>> {
        let retained: Vec<_> = self.records.iter().filter(|record| keep(record)).collect();
        if retained.len() == self.records.len() {
            return None;
        }
        let mut copy = payload.get(..self.count_offset)?.to_vec();
        copy.extend_from_slice(&u16::try_from(retained.len()).ok()?.to_be_bytes());
        for record in retained {
            copy.extend_from_slice(payload.get(record.bytes.clone())?);
        }
        copy.extend_from_slice(payload.get(self.tail_offset..)?);
        Some(copy)
    }
}
