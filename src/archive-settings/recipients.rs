//! The keys to which an archive is encrypted.

use age::{Encryptor, Recipient};

/// The [`Recipients::checksum`] of a file that is not encrypted.
pub const NOT_ENCRYPTED: u32 = 0;

/// The public keys of `--archive-recipient`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recipients(Vec<String>);

impl Recipients {
    /// Fails unless `age` can encrypt for all the keys together.
    pub fn parse(keys: &[String]) -> Result<Self, String> {
        let recipients = Self(keys.iter().map(|key| key.trim().to_owned()).collect());
        recipients.encryptor()?;
        Ok(recipients)
    }

    /// `None` if there are no recipients.
    pub fn encryptor(&self) -> Result<Option<Encryptor>, String> {
        if self.is_empty() {
            return Ok(None);
        }
        #[expect(deprecated, reason = "age-keygen makes such keys unless it is given -pq")]
        let parse = |key: &String| -> Option<Box<dyn Recipient>> {
            match key.parse::<age::x25519::Recipient>() {
                Ok(x25519_key) => Some(Box::new(x25519_key)),
                Err(_) => Some(Box::new(key.parse::<age::pq::Recipient>().ok()?)),
            }
        };
        let keys: Option<Vec<_>> = self.0.iter().map(parse).collect();
        let keys = keys.ok_or("each must be an age public key, which begins with age1")?;
        let encryptor = Encryptor::with_recipients(keys.iter().map(|it| &**it))
            .map_err(|_| "either all keys or none must be post-quantum keys")?;
        Ok(Some(encryptor))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A checksum of the keys, whatever their order. It is `NOT_ENCRYPTED` only without keys.
    pub fn checksum(&self) -> u32 {
        if self.is_empty() {
            return NOT_ENCRYPTED;
        }
        let mut keys: Vec<String> = self.0.iter().map(|key| key.to_ascii_lowercase()).collect();
        keys.sort_unstable();
        keys.dedup();
        crc32fast::hash(keys.join(",").as_bytes()).max(NOT_ENCRYPTED + 1)
    }
}
