//! The resources that an unsaved state has and the stored state does not. If they still exist, nothing manages them.

use quorate_proto::bincode_derive::de::{BorrowDecoder, Decoder};
use quorate_proto::bincode_derive::enc::Encoder;
use quorate_proto::bincode_derive::error::{DecodeError, EncodeError};
use quorate_proto::bincode_derive::{BorrowDecode, Decode, Encode};
use serde::{Deserialize, Serialize};

use super::StateFile;

/// Maximum total size of the listed addresses, in bytes. Kept small because every run writes the state index several
/// times.
const ADDRESS_BYTES_MAX: usize = 8 << 10;

/// The resources of one unsaved state that may be orphaned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Orphans {
    /// The total number of resources.
    pub count: u64,
    /// The resource addresses, truncated to a size limit.
    pub addresses: Vec<String>,
}

impl Orphans {
    /// Compares two states by address and ID. Returns `None` if either state's resources are unknown.
    pub(super) fn find(unsaved: &[u8], stored: &[u8]) -> Option<Self> {
        let (unsaved, stored) =
            (StateFile::read(unsaved).managed_instances()?, StateFile::read(stored).managed_instances()?);
        let (mut orphans, mut size) = (Self::default(), 0);
        for (address, _) in unsaved.difference(&stored) {
            orphans.count += 1;
            size += address.len();
            orphans.addresses.extend((size <= ADDRESS_BYTES_MAX).then(|| address.clone()));
        }
        Some(orphans)
    }
}

/// A field that is omitted from its struct's binary encoding, so that released agents can still decode the struct.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Unencoded<T>(pub T);

impl<T> Encode for Unencoded<T> {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<T: Default, C> Decode<C> for Unencoded<T> {
    fn decode<D: Decoder<Context = C>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

impl<'de, T: Default, C> BorrowDecode<'de, C> for Unencoded<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}
