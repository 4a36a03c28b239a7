//! Re-encrypts, on the leader, stored values that are in plaintext or use an older key.
//!
//! This never overwrites a newer value: the core accepts such a write only if the register has not changed since it was
//! read ([`Command::Replace`]).

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::at_rest::KeyId;
use quorate_proto::message::{Entry, INLINE_MAX};
use quorate_proto::{Epoch, WriteVersion};
use tokio::sync::oneshot;
use tracing::{error, info, warn};

use super::{Replica, read_header, read_value};
use crate::at_rest::HEADER_SIZE;
use crate::gossip::command::{Command, ProposeError};

/// Maximum number of inline values per write.
const BATCH_MAX: usize = 64;
/// Delay before retrying rejected writes, for example after a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The result of a re-encryption pass.
#[derive(Debug, Default)]
pub struct ReencryptionReport {
    /// The number of re-encrypted values.
    pub written: usize,
    /// Decryption errors.
    pub decrypt_errors: Vec<String>,
    /// Errors from rejected writes.
    pub write_errors: Vec<String>,
    /// Whether this agent lost leadership.
    pub lost_leadership: bool,
}

/// Re-encrypts all stored values to match the current keys, and logs the result. Retries rejected writes as long as
/// this agent is the leader in `epoch`.
pub async fn reencrypt_until_done(replica: Replica, epoch: Epoch) {
    loop {
        let report = replica.reencrypt(epoch).await;
        if report.written > 0 {
            info!(values = report.written, "re-encrypted stored values to match at_rest");
        }
        for reason in &report.decrypt_errors {
            error!("{reason}");
        }
        if report.lost_leadership || report.write_errors.is_empty() {
            return;
        }
        for reason in &report.write_errors {
            warn!(reason = reason, "failed to re-encrypt a value to match at_rest; retrying");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl Replica {
    /// Re-encrypts stored values that do not match the current keys, only within the leadership term of `epoch`.
    pub async fn reencrypt(&self, epoch: Epoch) -> ReencryptionReport {
        let mut report = ReencryptionReport::default();
        if self.at_rest.is_off() {
            return report;
        }
        let _guard = self.at_rest.lock_reencryption().await;
        let mut skipped_keys = BTreeSet::new();
        loop {
            let mut stale_keys = self.entries_to_reencrypt().await;
            stale_keys.retain(|key| !skipped_keys.contains(key));
            if stale_keys.is_empty() || report.lost_leadership {
                return report;
            }
            let mut batch = Vec::new();
            for key in stale_keys {
                let (version, stored_value) = match self.read_stored(&key).await {
                    Some((version, stored_value)) if self.at_rest.is_stale(&key, &stored_value) => {
                        (version, stored_value)
                    }
                    _ => continue,
                };
                match self.at_rest.decrypt(&key, stored_value) {
                    Ok(value) => {
                        let is_blob = value.len() > INLINE_MAX;
                        batch.push((version, Entry { key, value: Some(value) }));
                        if is_blob || batch.len() >= BATCH_MAX {
                            self.replace(epoch, std::mem::take(&mut batch), &mut skipped_keys, &mut report).await;
                        }
                    }
                    Err(error) => {
                        report.decrypt_errors.push(error.to_string());
                        skipped_keys.insert(key);
                    }
                }
                if report.lost_leadership {
                    return report;
                }
            }
            self.replace(epoch, batch, &mut skipped_keys, &mut report).await;
        }
    }

    /// Returns the names of the replicated entries that are encrypted with the key `id`.
    pub async fn entries_encrypted_with(&self, id: KeyId) -> Vec<String> {
        let headers = self.load("", HEADER_SIZE, |_| true, read_header).await.into_iter();
        headers.filter(|(_, _, header)| KeyId::from_envelope(header) == Some(id)).map(|(key, ..)| key).collect()
    }

    async fn entries_to_reencrypt(&self) -> Vec<String> {
        let headers = self.load("", HEADER_SIZE, |_| true, read_header).await.into_iter();
        headers.filter(|(key, _, header)| self.at_rest.is_stale(key, header)).map(|(key, ..)| key).collect()
    }

    /// Returns the version and value stored under `key`, without decrypting the value.
    async fn read_stored(&self, key: &str) -> Option<(WriteVersion, Vec<u8>)> {
        let target_key = key.to_owned();
        let found = self.load(key, usize::MAX, move |found| found == target_key, read_value).await.pop();
        found.map(|(_, version, stored_value)| (version, stored_value))
    }

    /// Encrypts and writes a batch, skipping entries that changed since they were read.
    async fn replace(
        &self,
        epoch: Epoch,
        batch: Vec<(WriteVersion, Entry)>,
        skipped_keys: &mut BTreeSet<String>,
        report: &mut ReencryptionReport,
    ) {
        if batch.is_empty() {
            return;
        }
        let (versions, entries): (Vec<WriteVersion>, Vec<Entry>) = batch.into_iter().unzip();
        let keys: Vec<String> = entries.iter().map(|entry| entry.key.clone()).collect();
        let encrypted = self.at_rest.encrypt(entries);
        let (reply, response) = oneshot::channel();
        let command = Command::Replace(epoch, versions.into_iter().zip(encrypted.entries).collect(), reply);
        let outcome = match self.commands.send(command).await {
            Ok(()) => response.await.unwrap_or(Err(ProposeError::OutcomeUnknown)),
            Err(_) => Err(ProposeError::NotLeader),
        };
        drop(encrypted.in_flight);
        match outcome {
            Ok(()) => report.written += keys.len(),
            Err(ProposeError::Rejected(reason) | ProposeError::DiskFull(reason)) => {
                report.write_errors.push(reason);
                skipped_keys.extend(keys);
            }
            Err(ProposeError::NotLeader | ProposeError::OutcomeUnknown) => report.lost_leadership = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::at_rest::Keys;

    use super::*;
    use crate::at_rest::{AtRest, Source};
    use crate::gossip_keys::GossipKeys;
    use crate::replica::testing::fake_leader;

    const EPOCH: Epoch = Epoch(1);

    fn with(keys: &[[u8; 32]], seals: bool) -> AtRest {
        AtRest::new(Source::File(Keys::new(keys, seals)), GossipKeys::new(None, None), None)
    }

    fn text(key: &str) -> Vec<u8> {
        format!("the value of {key}").into_bytes()
    }

    #[tokio::test]
    async fn only_plaintext_values_and_values_with_old_keys_are_reencrypted() {
        let (replica, fake) = fake_leader(with(&[[2; 32], [1; 32]], true));
        let (old, lost) = (Keys::new(&[[1; 32]], true), Keys::new(&[[9; 32]], true));
        {
            let mut fake = fake.lock();
            for number in 0..200 {
                let key = format!("task/{number}");
                let stored_value = if number % 2 == 0 { text(&key) } else { old.encrypt(&key, text(&key)) };
                fake.put(&key, stored_value);
            }
            let key = "state-content/large/0";
            fake.put(key, old.encrypt(key, vec![b'x'; INLINE_MAX + 1]));
            fake.put("run/a", text("run/a"));
            fake.put("history/lost", lost.encrypt("history/lost", text("history/lost")));
        }
        assert_eq!(replica.entries_encrypted_with(KeyId::from_key(&[1; 32])).await.len(), 101);
        let report = replica.reencrypt(EPOCH).await;
        assert_eq!(
            (report.written, report.decrypt_errors.len(), report.lost_leadership),
            (201, 1, false),
            "{report:?}"
        );
        assert!(
            report.decrypt_errors[0].contains("history/lost") && report.decrypt_errors[0].contains("not lost"),
            "{report:?}"
        );
        assert_eq!(replica.entries_encrypted_with(KeyId::from_key(&[1; 32])).await, Vec::<String>::new());
        assert_eq!(replica.entries_encrypted_with(KeyId::from_key(&[2; 32])).await.len(), 201);
        for number in 0..200 {
            let key = format!("task/{number}");
            assert_eq!(replica.get(&key).await, Ok(Some(text(&key))));
        }
        let replaced = {
            let fake = fake.lock();
            assert_eq!(fake.entries["run/a"].1, text("run/a"), "it is kept as it is");
            assert_eq!(fake.entries["history/lost"].1, lost.encrypt("history/lost", text("history/lost")));
            fake.replace_count
        };
        assert!(replaced <= 6, "{replaced} writes: small values go together");
        assert_eq!(replica.reencrypt(EPOCH).await.written, 0, "nothing is written twice");
        assert_eq!(fake.lock().replace_count, replaced);
    }

    #[tokio::test]
    async fn values_are_rewritten_as_plaintext_when_encryption_is_disabled() {
        let (replica, fake) = fake_leader(with(&[[1; 32]], false));
        let encrypted = Keys::new(&[[1; 32]], true).encrypt("task/a", text("task/a"));
        fake.lock().put("task/a", encrypted);
        assert_eq!(replica.reencrypt(EPOCH).await.written, 1);
        assert_eq!(fake.lock().entries["task/a"].1, text("task/a"));
    }

    #[tokio::test]
    async fn a_concurrent_write_is_not_overwritten_and_a_refusal_is_reported() {
        let (replica, fake) = fake_leader(with(&[[1; 32]], true));
        {
            let mut fake = fake.lock();
            fake.put("task/a", text("older"));
            fake.put("task/b", text("b"));
            fake.concurrent_write = Some(("task/a", text("newer")));
        }
        replica.reencrypt(EPOCH).await;
        assert_eq!(replica.get("task/a").await, Ok(Some(text("newer"))));
        assert!(!fake.lock().entries["task/a"].1.starts_with(b"the value"), "and it is sealed");

        {
            let mut fake = fake.lock();
            fake.put("task/c", text("c"));
            fake.rejected_key = Some("task/c");
        }
        let report = replica.reencrypt(EPOCH).await;
        assert_eq!((report.written, report.write_errors.len(), report.lost_leadership), (0, 1, false), "{report:?}");
        assert_eq!(replica.get("task/c").await, Ok(Some(text("c"))));
    }
}
