use quorate_proto::message::Value;
use quorate_proto::{BlobHash, Epoch, Instance, MemberId, Seq, WriteVersion};

use super::*;
use crate::Store;

const LARGE: &[u8] = &[7; 3000];

/// Saves a snapshot whose large value is deleted after the save starts.
fn saved(source: Source, lacks: bool) -> std::io::Result<Vec<u8>> {
    let (dir, agent) = (tempfile::tempdir().unwrap(), MemberId::new("a1").unwrap());
    let (store, _) = Store::open(dir.path(), &agent, Instance([1; 16]), 0).unwrap();
    let large = Value::Blob { hash: store.blobs().put(LARGE).unwrap(), len: 3000 };
    let absent = lacks.then_some(Value::Blob { hash: BlobHash([1; 32]), len: 3000 });
    let small = |bytes: &[u8]| Some(Value::from(bytes.to_vec()));
    let values = [("a", small(b"")), ("b", Some(large)), ("c", absent), ("d", small(b"x")), ("keyring", small(b"k"))];
    let registers = values.map(|(key, value)| (key.to_owned(), (WriteVersion { epoch: Epoch(9), seq: Seq(1) }, value)));
    let origin = Origin { cluster_name: "edge".into(), cluster: ClusterId([0xab; 16]), epoch: Epoch(3), agent, source };
    let mut writer = Writer::new(origin, registers.into(), store.blobs())?;
    store.blobs().remove(BlobHash::from_contents(LARGE)).unwrap();
    let pieces = std::iter::repeat_with(|| writer.next_chunk(100).unwrap()).take_while(|chunk| !chunk.is_empty());
    let file: Vec<u8> = pieces.flatten().collect();
    assert_eq!(file.len() as u64, writer.size());
    assert_eq!(dir.path().join("blobs").read_dir().unwrap().count(), 0);
    Ok(file)
}

fn read(file: &[u8], chunk: usize) -> Result<Vec<Item>, ReadError> {
    let (mut reader, mut items) = (Reader::default(), Vec::new());
    for chunk in file.chunks(chunk) {
        items.extend(reader.push(chunk)?);
    }
    reader.finish().map(|()| items)
}

#[test]
fn a_snapshot_is_point_in_time_and_excludes_gossip_encryption_keys() {
    let file = saved(Source::Leader, false).unwrap();
    for chunk in [1, 7, 1 << 20] {
        let items = read(&file, chunk).unwrap();
        let Item::Header(header) = &items[0] else { panic!("{items:?}") };
        assert_eq!((header.epoch, header.cluster()), (9, Some(ClusterId([0xab; 16]))));
        assert!(header.warnings().is_empty());
        let expected = [("a", &b""[..]), ("b", LARGE), ("d", b"x")];
        assert_eq!(items[1..], expected.map(|(key, value)| Item::Register(key.to_owned(), value.to_vec())));
    }
}

#[test]
fn missing_values_are_listed_in_a_stale_snapshot_and_fail_a_leader_snapshot() {
    let items = read(&saved(Source::Stale, true).unwrap(), 1000).unwrap();
    assert!(matches!(&items[0], Item::Header(header) if header.missing == ["c"] && header.warnings().len() == 2));
    assert!(saved(Source::Leader, true).is_err());
}

#[test]
fn any_truncation_or_corrupted_byte_is_detected() {
    let file = saved(Source::Leader, false).unwrap();
    for at in 0..file.len() {
        assert_eq!(read(&file[..at], 4096), Err(ReadError::Truncated(at as u64)));
        let mut changed = file.clone();
        changed[at] ^= 0x10;
        assert!(read(&changed, 4096).is_err(), "{at}");
    }
    assert!(read(&[&file[..], b"\n"].concat(), 4096).is_err());
    assert_eq!(read(b"{}", 1), Err(ReadError::NotSnapshot));
    assert_eq!(read(&[&MAGIC[..], &[0, 0, 0, 2, 0, 0, 0, 0]].concat(), 1), Err(ReadError::NewerFormat(2)));
}
