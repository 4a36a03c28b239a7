//! Identity encoding, and the reader that all membership decoders use.
//!
//! The encoding is handwritten: an idle agent mostly sends Ping and Ack with a whole identity in each, so each byte is
//! sent eight times per second. A field with its default value takes one bit in a flag byte.
//!
//! # Invariants
//!
//! Every value has exactly one encoding, and decoding rejects all others. A decoded value encodes to the same bytes.
//! Decoding never panics, never allocates more than the input size, and checks every byte.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quorate_proto::identity::{ADDRESS_MAX, AgentRole, IDENTITY_MAX, Versions};
use quorate_proto::ids::MEMBER_ID_MAX;
use quorate_proto::{Generation, Identity, Instance, MemberId};

/// The upper bound for generations, which are encoded as 48 bits of Unix milliseconds (enough until the year 10889).
pub(super) const GENERATION_LIMIT: u64 = 1 << 48;

const GOSSIP_V6: u8 = 1;
const SEPARATE_API_IP: u8 = 1 << 1;
const API_V6: u8 = 1 << 2;
const ADDRESS: u8 = 1 << 3;
const BUMP: u8 = 1 << 4;
const VERSIONS: u8 = 1 << 5;
const WITNESS: u8 = 1 << 6;
const KNOWN_FLAGS: u8 = GOSSIP_V6 | SEPARATE_API_IP | API_V6 | ADDRESS | BUMP | VERSIONS | WITNESS;
const DEFAULT_VERSIONS: Versions = Versions { min: 1, max: 1 };

/// Why a packet cannot be decoded or encoded. The failure changes no state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum BytesError {
    /// The input is truncated.
    #[error("the packet is truncated")]
    Truncated,
    /// A byte or field has a value that is unknown to this version, or invalid at this position.
    #[error("invalid field {0}")]
    InvalidField(&'static str),
    /// The packet is full. Expected while packing.
    #[error("the packet is full")]
    Full,
}

/// Reads from the front of a slice.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    /// How many bytes are left.
    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn slice(&mut self, length: usize) -> Result<&'a [u8], BytesError> {
        let (head, rest) = self.rest.split_at_checked(length).ok_or(BytesError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], BytesError> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(BytesError::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    pub(super) fn byte(&mut self) -> Result<u8, BytesError> {
        Ok(self.array::<1>()?[0])
    }

    pub(super) fn u16(&mut self) -> Result<u16, BytesError> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    /// Reads an unsigned LEB128 integer, accepting only the shortest encoding.
    fn varint(&mut self, name: &'static str) -> Result<u32, BytesError> {
        let mut value = 0u64;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                let is_canonical = shift == 0 || byte != 0;
                return u32::try_from(value).ok().filter(|_| is_canonical).ok_or(BytesError::InvalidField(name));
            }
        }
        Err(BytesError::InvalidField(name))
    }

    /// A varint that is written only when it is not zero.
    pub(super) fn nonzero(&mut self, present: bool, name: &'static str) -> Result<u32, BytesError> {
        if !present {
            return Ok(0);
        }
        Some(self.varint(name)?).filter(|value| *value != 0).ok_or(BytesError::InvalidField(name))
    }

    pub(super) fn generation(&mut self) -> Result<Generation, BytesError> {
        let mut bytes = [0; 8];
        bytes[2..].copy_from_slice(&self.array::<6>()?);
        Ok(Generation(u64::from_be_bytes(bytes)))
    }

    fn ip(&mut self, is_v6: bool) -> Result<IpAddr, BytesError> {
        Ok(if is_v6 { Ipv6Addr::from(self.array::<16>()?).into() } else { Ipv4Addr::from(self.array::<4>()?).into() })
    }

    fn text(&mut self, max_len: usize, name: &'static str) -> Result<&'a str, BytesError> {
        let length = usize::from(self.byte()?);
        if length == 0 || length > max_len {
            return Err(BytesError::InvalidField(name));
        }
        std::str::from_utf8(self.slice(length)?).map_err(|_| BytesError::InvalidField(name))
    }

    pub(super) fn identity(&mut self) -> Result<Identity, BytesError> {
        let initial_len = self.remaining();
        let flags = self.byte()?;
        let has_flag = |flag: u8| flags & flag != 0;
        if flags & !KNOWN_FLAGS != 0 || (has_flag(API_V6) && !has_flag(SEPARATE_API_IP)) {
            return Err(BytesError::InvalidField("identity flags"));
        }
        let id = MemberId::new(self.text(MEMBER_ID_MAX, "id")?).map_err(|_| BytesError::InvalidField("id"))?;
        let instance = Instance(self.array()?);
        let generation = self.generation()?;
        let bump = self.nonzero(has_flag(BUMP), "bump")?;
        let gossip_addr = SocketAddr::new(self.ip(has_flag(GOSSIP_V6))?, self.u16()?);
        if !is_reachable(gossip_addr) {
            return Err(BytesError::InvalidField("gossip address"));
        }
        let api_ip = if has_flag(SEPARATE_API_IP) { self.ip(has_flag(API_V6))? } else { gossip_addr.ip() };
        if has_flag(SEPARATE_API_IP) && api_ip == gossip_addr.ip() {
            return Err(BytesError::InvalidField("api address"));
        }
        let api_addr = SocketAddr::new(api_ip, self.u16()?);
        let address = if has_flag(ADDRESS) { self.text(ADDRESS_MAX, "address")?.to_owned() } else { String::new() };
        if !is_printable(&address) {
            return Err(BytesError::InvalidField("address"));
        }
        let versions =
            if has_flag(VERSIONS) { Versions { min: self.byte()?, max: self.byte()? } } else { DEFAULT_VERSIONS };
        if versions.min > versions.max || (has_flag(VERSIONS) && versions == DEFAULT_VERSIONS) {
            return Err(BytesError::InvalidField("versions"));
        }
        let mut number = || u16::try_from(self.varint("software")?).map_err(|_| BytesError::InvalidField("software"));
        let software = (number()?, number()?, number()?);
        if initial_len - self.remaining() > IDENTITY_MAX {
            return Err(BytesError::InvalidField("identity size"));
        }
        let role = if has_flag(WITNESS) { AgentRole::Witness } else { AgentRole::Agent };
        Ok(Identity { id, instance, generation, bump, gossip_addr, api_addr, address, versions, software, role })
    }
}

fn is_reachable(addr: SocketAddr) -> bool {
    addr.port() != 0 && !addr.ip().is_unspecified() && !addr.ip().is_multicast()
}

/// Whether a host name may be sent. It appears in logs and tables.
pub(super) fn is_printable(address: &str) -> bool {
    address.len() <= ADDRESS_MAX && !address.chars().any(char::is_control)
}

pub(super) fn put_generation(out: &mut Vec<u8>, generation: Generation) -> Result<(), BytesError> {
    if generation.0 >= GENERATION_LIMIT {
        return Err(BytesError::InvalidField("generation"));
    }
    out.extend_from_slice(&generation.0.to_be_bytes()[2..]);
    Ok(())
}

pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u32) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

fn put_ip(out: &mut Vec<u8>, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => out.extend_from_slice(&ip.octets()),
        IpAddr::V6(ip) => out.extend_from_slice(&ip.octets()),
    }
}

fn put_text(out: &mut Vec<u8>, text: &str, name: &'static str) -> Result<(), BytesError> {
    out.push(u8::try_from(text.len()).map_err(|_| BytesError::InvalidField(name))?);
    out.extend_from_slice(text.as_bytes());
    Ok(())
}

pub(super) fn put_identity(out: &mut Vec<u8>, identity: &Identity) -> Result<(), BytesError> {
    let (gossip, api) = (identity.gossip_addr, identity.api_addr);
    let has_separate_api_ip = gossip.ip() != api.ip();
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    if !is_printable(&identity.address) {
        return Err(BytesError::InvalidField("address"));
    }
    out.push(
        flag(gossip.is_ipv6(), GOSSIP_V6)
            | flag(has_separate_api_ip, SEPARATE_API_IP)
            | flag(has_separate_api_ip && api.is_ipv6(), API_V6)
            | flag(!identity.address.is_empty(), ADDRESS)
            | flag(identity.bump != 0, BUMP)
            | flag(identity.versions != DEFAULT_VERSIONS, VERSIONS)
            | flag(identity.role == AgentRole::Witness, WITNESS),
    );
    put_text(out, identity.id.as_str(), "id")?;
    out.extend_from_slice(&identity.instance.0);
    put_generation(out, identity.generation)?;
    if identity.bump != 0 {
        put_varint(out, identity.bump);
    }
    put_ip(out, gossip.ip());
    out.extend_from_slice(&gossip.port().to_be_bytes());
    if has_separate_api_ip {
        put_ip(out, api.ip());
    }
    out.extend_from_slice(&api.port().to_be_bytes());
    if !identity.address.is_empty() {
        put_text(out, &identity.address, "address")?;
    }
    if identity.versions != DEFAULT_VERSIONS {
        out.extend_from_slice(&[identity.versions.min, identity.versions.max]);
    }
    for number in [identity.software.0, identity.software.1, identity.software.2] {
        put_varint(out, number.into());
    }
    Ok(())
}
