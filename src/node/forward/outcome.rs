//! What has become of the batches of one publish.
//!
//! ```text
//! batches u32 | messages u32 | repeats u32 | error u8 | the error's text
//! ```

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes};
use grapevine_broker::PublishError;

use crate::StoreError;

const NO_ERROR: u8 = 0;
const NOT_HOME: u8 = 1;
const FULL: u8 = 2;
const TOO_FEW_NODES: u8 = 3;
const TOO_FEW_REPLICAS: u8 = 4;
const DISK_LIMIT: u8 = 6;
const FAILED: u8 = 7;
const NOT_SYNCED: u8 = 8;
const UNCLEAR: u8 = 9;

/// The messages that may get `OK`, which are always the first ones, and why the next may not.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Number of the batches that are stored whole.
    pub(crate) batches: usize,
    /// Number of the messages of the next batch that are stored, before a queue was full.
    pub(crate) messages: usize,
    /// Number of the messages among all these whose ids were known.
    pub(crate) repeats: usize,
    /// `None`: all batches are stored.
    pub(crate) error: Option<StoreError>,
}

impl Outcome {
    /// No message may get `OK`.
    pub(crate) fn failed(error: impl Into<StoreError>) -> Self {
        Self { error: Some(error.into()), ..Self::default() }
    }

    /// Whether the batches that are not stored may be tried again.
    pub(super) const fn is_not_home(&self) -> bool {
        matches!(self.error, Some(StoreError::Publish(PublishError::NotHome)))
    }

    /// Encodes the outcome at the home. What would send a client of the home to another node means
    /// something else to the client of another node.
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        for count in [self.batches, self.messages, self.repeats] {
            bytes.put_u32(count as u32);
        }
        let (code, text) = self.error.as_ref().map_or((NO_ERROR, String::new()), code_and_text);
        bytes.put_u8(code);
        bytes.put_slice(text.as_bytes());
        bytes.into()
    }

    /// Reads the home's answer to `sent` batches; `None` if it cannot be one.
    pub(super) fn decode(mut bytes: &[u8], sent: usize) -> Option<Self> {
        let batches = bytes.try_get_u32().ok()? as usize;
        let messages = bytes.try_get_u32().ok()? as usize;
        let repeats = bytes.try_get_u32().ok()? as usize;
        let code = bytes.try_get_u8().ok()?;
        let text = String::from_utf8_lossy(bytes).into_owned();
        let error = match code {
            NO_ERROR => None,
            NOT_HOME => Some(PublishError::NotHome.into()),
            FULL => Some(PublishError::Full(text).into()),
            TOO_FEW_NODES => Some(PublishError::TooFew.into()),
            TOO_FEW_REPLICAS => Some(StoreError::TooFewReplicas),
            DISK_LIMIT => Some(StoreError::HomeDiskLimit),
            FAILED => Some(StoreError::HomeFailed(text)),
            NOT_SYNCED => Some(StoreError::NotSynced(io::Error::other(text))),
            _ => Some(StoreError::NoAnswer),
        };
        let fits = if error.is_some() { batches < sent } else { batches == sent };
        fits.then_some(Self { batches, messages, repeats, error })
    }
}

fn code_and_text(error: &StoreError) -> (u8, String) {
    let code = match error {
        StoreError::Publish(PublishError::Full(queue)) => return (FULL, queue.clone()),
        StoreError::HomeFailed(cause) => return (FAILED, cause.clone()),
        StoreError::Publish(PublishError::NotHome | PublishError::Exiting)
        | StoreError::Draining
        | StoreError::NoHome => NOT_HOME,
        StoreError::Publish(PublishError::TooFew) => TOO_FEW_NODES,
        StoreError::TooFewReplicas => TOO_FEW_REPLICAS,
        StoreError::DiskLimit | StoreError::HomeDiskLimit => DISK_LIMIT,
        StoreError::Publish(PublishError::Disk(_)) | StoreError::TooLargeToForward => FAILED,
        StoreError::NotSynced(_) => NOT_SYNCED,
        StoreError::NoAnswer => UNCLEAR,
    };
    (code, error.to_string())
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::PublishFailure::{Refused, Unclear};

    use super::*;
    use crate::disk_space::full;

    fn at_client(error: impl Into<StoreError>) -> Outcome {
        Outcome::decode(&Outcome::failed(error).encode(), 1).unwrap()
    }

    #[test]
    fn no_error_of_the_home_sends_a_publish_to_another_node() {
        for (error, failure) in [
            (StoreError::DiskLimit, Refused),
            (PublishError::Disk(full()).into(), Refused),
            (PublishError::Full("channel c".to_owned()).into(), Refused),
            (StoreError::TooFewReplicas, Unclear),
            (StoreError::NotSynced(full()), Unclear),
        ] {
            let text = error.to_string();
            let error = at_client(error).error.unwrap();
            assert!(error.failure() == failure && error.reason().starts_with(&text), "{error:?}");
        }
        assert!(at_client(PublishError::Exiting).is_not_home());
    }

    #[test]
    fn an_answer_about_other_batches_than_those_sent_is_none() {
        let two = Outcome { batches: 2, ..Outcome::default() }.encode();
        assert_eq!(
            [1, 2, 3].map(|sent| Outcome::decode(&two, sent).is_some()),
            [false, true, false]
        );
    }
}
