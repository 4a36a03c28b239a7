use proptest::prelude::*;

use super::*;

const SESSION_A: [u8; 8] = *b"session1";

fn key(byte: u8) -> Key {
    Key::from_bytes(&[byte; 32]).unwrap()
}

fn sealed(name: &str, key: Option<&Key>, body: &[u8]) -> Vec<u8> {
    Encryptor::new(name, key, SESSION_A).encrypt(Kind::Control, body).unwrap()
}

#[test]
fn datagrams_round_trip_with_and_without_encryption() {
    for key in [None, Some(key(1))] {
        let mut encryptor = Encryptor::new("edge", key.as_ref(), SESSION_A);
        let mut decryptor = Decryptor::new("edge", key.as_ref());
        for kind in [Kind::Gossip, Kind::Control] {
            let datagram = encryptor.encrypt(kind, b"hello").unwrap();
            let by = key.as_ref().map(Fingerprint::from_key);
            assert_eq!(
                decryptor.decrypt(&datagram),
                Ok(DecryptedDatagram { kind, plaintext: b"hello".to_vec(), key_fingerprint: by })
            );
        }
        let datagram = encryptor.encrypt_tagged(&[KIND_GOSSIP, 7]).unwrap();
        assert_eq!(
            decryptor.decrypt(&datagram),
            Ok(DecryptedDatagram {
                kind: Kind::Gossip,
                plaintext: vec![7],
                key_fingerprint: key.as_ref().map(Fingerprint::from_key)
            })
        );
    }
}

#[test]
fn envelope_overhead_is_36_bytes_encrypted_and_28_plaintext() {
    assert_eq!(sealed("edge", Some(&key(1)), b"12345").len(), 36 + 1 + 5);
    assert_eq!(sealed("edge", None, b"12345").len(), 28 + 1 + 5);
}

#[test]
fn the_largest_body_fits_exactly_and_one_more_does_not() {
    let mut encryptor = Encryptor::new("edge", Some(&key(1)), SESSION_A);
    let datagram = encryptor.encrypt(Kind::Gossip, &[0; PLAINTEXT_MAX - 1]).unwrap();
    assert_eq!(datagram.len(), DATAGRAM_MAX);
    assert!(Decryptor::new("edge", Some(&key(1))).decrypt(&datagram).is_ok());
    assert_eq!(encryptor.encrypt(Kind::Gossip, &[0; PLAINTEXT_MAX]), Err(SealError::TooLarge(PLAINTEXT_MAX + 1)));
}

#[test]
fn plaintext_without_a_valid_kind_tag_is_rejected() {
    let mut encryptor = Encryptor::new("edge", None, SESSION_A);
    assert_eq!(encryptor.encrypt_tagged(&[]), Err(SealError::Kind));
    assert_eq!(encryptor.encrypt_tagged(&[9, 1]), Err(SealError::Kind));
}

#[test]
fn an_unknown_kind_is_refused_although_it_is_authentic() {
    let group = ClusterSecret::new("edge", None);
    let mut datagram = vec![b'Q', b'r', VERSION, MODE_PLAIN];
    datagram.extend_from_slice(&SESSION_A);
    datagram.extend_from_slice(&1_u64.to_be_bytes());
    datagram.push(9);
    group.session_secret(SESSION_A).encrypt_in_place(&mut datagram).unwrap();
    assert_eq!(Decryptor::new("edge", None).decrypt(&datagram), Err(DropReason::Kind));
}

#[test]
fn foreign_datagrams_are_refused_with_a_reason() {
    let ours = key(1);
    let good = sealed("edge", Some(&ours), b"x");
    let check = |datagram: &[u8], reason: DropReason| {
        assert_eq!(Decryptor::new("edge", Some(&ours)).decrypt(datagram), Err(reason));
    };
    check(&sealed("core", Some(&ours), b"x"), DropReason::UnknownKey);
    check(&sealed("edge", Some(&key(2)), b"x"), DropReason::UnknownKey);
    check(&sealed("edge", None, b"x"), DropReason::Plain);
    check(&[0; DATAGRAM_MAX + 1], DropReason::TooLarge);
    check(&good[..19], DropReason::TooShort);
    check(&good[..36], DropReason::TooShort);
    check(&[], DropReason::TooShort);
    let changed = |at: usize, to: u8| {
        let mut copy = good.clone();
        copy[at] = to;
        copy
    };
    check(&changed(0, b'q'), DropReason::Magic);
    check(&changed(2, 2), DropReason::Version);
    check(&changed(3, 2), DropReason::UnknownKey);

    assert_eq!(Decryptor::new("edge", None).decrypt(&good), Err(DropReason::UnknownKey));
    assert_eq!(Decryptor::new("core", None).decrypt(&sealed("edge", None, b"x")), Err(DropReason::DecryptionFailed));
}

#[test]
fn key_derivation_separates_the_cluster_name_from_the_session_id() {
    let key = key(1);
    let one = ClusterSecret::new("ab", Some(&key)).session_secret(*b"cdefghij");
    let two = ClusterSecret::new("abc", Some(&key)).session_secret(*b"defghij\0");
    let seal = |secret: &Secret| {
        let mut datagram = vec![0; HEADER_LEN + 4];
        secret.encrypt_in_place(&mut datagram).unwrap();
        datagram
    };
    assert_ne!(seal(&one)[HEADER_LEN..HEADER_LEN + 4], seal(&two)[HEADER_LEN..HEADER_LEN + 4]);
}

#[test]
fn replays_are_rejected_and_a_forged_datagram_does_not_consume_its_counter() {
    let key = key(1);
    let mut encryptor = Encryptor::new("edge", Some(&key), SESSION_A);
    let mut decryptor = Decryptor::new("edge", Some(&key));
    let datagram = encryptor.encrypt(Kind::Gossip, b"x").unwrap();
    let mut forged = datagram.clone();
    forged[30] ^= 1;
    assert_eq!(decryptor.decrypt(&forged), Err(DropReason::UnknownKey), "nothing of this session was heard yet");
    assert!(decryptor.decrypt(&datagram).is_ok());
    assert_eq!(decryptor.decrypt(&forged), Err(DropReason::DecryptionFailed));
    assert_eq!(decryptor.decrypt(&datagram), Err(DropReason::Replayed));
}

#[test]
fn the_counter_never_wraps() {
    let mut encryptor = Encryptor::new("edge", Some(&key(1)), SESSION_A);
    encryptor.counter = u64::MAX - 1;
    assert!(encryptor.encrypt(Kind::Gossip, b"").is_ok());
    assert_eq!(encryptor.encrypt(Kind::Gossip, b""), Err(SealError::Exhausted));
}

#[test]
fn a_key_is_never_printed() {
    let text = format!("{:?} {:?}", key(0x41), Encryptor::new("edge", Some(&key(0x41)), SESSION_A));
    assert!(!text.contains("65") && !text.contains("41"), "{text}");
    assert_eq!(Key::from_bytes(&[0; 31]), None);
}

proptest! {
    #[test]
    fn any_single_bit_flip_is_refused(
        body in proptest::collection::vec(any::<u8>(), 0..200),
        with_key in any::<bool>(),
        bit in any::<proptest::sample::Index>(),
    ) {
        let key = with_key.then(|| key(7));
        let mut datagram = sealed("edge", key.as_ref(), &body);
        let bit = bit.index(datagram.len() * 8);
        datagram[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(Decryptor::new("edge", key.as_ref()).decrypt(&datagram).is_err());
    }

    #[test]
    fn arbitrary_bytes_never_panic_and_are_refused(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..1_300),
        with_key in any::<bool>(),
        pretend in any::<bool>(),
    ) {
        let key = with_key.then(|| key(7));
        if pretend && bytes.len() > 4 {
            bytes[..4].copy_from_slice(&[b'Q', b'r', VERSION, u8::from(with_key)]);
        }
        prop_assert!(Decryptor::new("edge", key.as_ref()).decrypt(&bytes).is_err());
    }
}

fn ring(keys: &[u8]) -> Ring {
    Ring::new(keys.iter().map(|byte| key(*byte))).unwrap()
}

/// Returns a datagram of a process with this ring, sealed with this key.
fn from(keys: &[u8], fingerprint: u8) -> Vec<u8> {
    let mut encryptors = Encryptors::new("edge", Some(&ring(keys)), [fingerprint; 32]);
    encryptors.encrypt_tagged(&[KIND_GOSSIP, 7], Some(Fingerprint::from_key(&key(fingerprint)))).unwrap()
}

#[test]
fn any_keyring_key_decrypts_and_its_fingerprint_is_reported() {
    let mut decryptor = Decryptor::with_ring("edge", Some(&ring(&[1, 2, 3])));
    for fingerprint in [3, 1, 2] {
        let opened = decryptor.decrypt(&from(&[1, 2, 3], fingerprint)).unwrap();
        assert_eq!(opened.key_fingerprint, Some(Fingerprint::from_key(&key(fingerprint))));
    }
    assert_eq!(decryptor.decrypt(&from(&[4], 4)), Err(DropReason::UnknownKey));
}

#[test]
fn adding_or_removing_a_key_takes_effect_immediately() {
    let mut encryptors = Encryptors::new("edge", Some(&ring(&[1])), [9; 32]);
    let mut decryptor = Decryptor::with_ring("edge", Some(&ring(&[1])));
    let next = |encryptors: &mut Encryptors| encryptors.encrypt_tagged(&[KIND_GOSSIP], None).unwrap();
    assert!(decryptor.decrypt(&next(&mut encryptors)).is_ok());
    decryptor.set_ring(&ring(&[1, 2]));
    assert!(decryptor.decrypt(&next(&mut encryptors)).is_ok(), "the session goes on");
    decryptor.set_ring(&ring(&[2]));
    assert_eq!(
        decryptor.decrypt(&next(&mut encryptors)),
        Err(DropReason::UnknownKey),
        "although its session was known"
    );
    encryptors.set_ring(&ring(&[2, 1]));
    assert!(decryptor.decrypt(&next(&mut encryptors)).is_ok());
}

#[test]
fn a_reinstalled_key_gets_a_new_session_id() {
    let mut encryptors = Encryptors::new("edge", Some(&ring(&[1])), [9; 32]);
    let session = |datagram: &[u8]| datagram[SESSION_RANGE].to_vec();
    let first = encryptors.encrypt_tagged(&[KIND_GOSSIP], None).unwrap();
    encryptors.set_ring(&ring(&[2]));
    encryptors.set_ring(&ring(&[1]));
    let again = encryptors.encrypt_tagged(&[KIND_GOSSIP], None).unwrap();
    assert_ne!(session(&first), session(&again), "the counter begins anew, so the nonce would be used twice");
}

#[test]
fn only_the_key_that_the_hint_identifies_is_tried() {
    let mut decryptor = Decryptor::with_ring("edge", Some(&ring(&[1, 2])));
    let hinted = Encryptor::new("edge", Some(&key(2)), SESSION_A);
    let mut session = hinted.session;
    session[HINT_OFFSET] ^= 1;
    let secret = ClusterSecret::new("edge", Some(&key(2))).session_secret(session);
    let results = [hinted, Encryptor { secret, session, counter: 0 }]
        .map(|mut encryptor| decryptor.decrypt(&encryptor.encrypt(Kind::Gossip, b"").unwrap()).err());
    assert_eq!(results, [None, Some(DropReason::UnknownKey)]);
}
