//! The transfer format of a checkpoint: the length of its description, the description, and then its parts.
//!
//! The connections are encrypted. The new node encrypts the files with a key of its own.

use std::{
    fs::File,
    io::{self, Cursor, Read},
};

use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::{
    CheckpointError, Description, MOVE, Received, Saved,
    files::{Draft, MAX_DESCRIPTION, check_space},
};
use crate::disk;

/// A checkpoint that is sent to another node.
pub(crate) struct Outgoing {
    /// The number of bytes of [`Self::data`].
    pub(crate) size: u64,
    pub(crate) data: Box<dyn Read + Send>,
}

impl Outgoing {
    pub(crate) fn new(saved: &Saved) -> io::Result<Self> {
        let text = serde_json::to_vec(&saved.description)?;
        let length = u32::try_from(text.len()).map_err(io::Error::other)?;
        let head = [&length.to_le_bytes()[..], &text].concat();
        Ok(Self {
            size: head.len() as u64 + saved.description.parts.iter().sum::<u64>(),
            data: Box::new(
                Cursor::new(head)
                    .chain(saved.read(0)?)
                    .chain(saved.read(1)?),
            ),
        })
    }
}

/// Stores a checkpoint of `size` bytes that another node has sent for the task `task_id`. After an error, nothing of it
/// is left.
pub(crate) fn receive(
    mut data: impl Read,
    size: u64,
    task_id: &str,
    received: &Received,
    cancel: &CancellationToken,
) -> Result<Description, CheckpointError> {
    let lost = |error: io::Error| CheckpointError::io("cannot receive the checkpoint", &error);
    let damaged = || {
        CheckpointError::new(
            Code::InvalidArgument,
            "the received checkpoint is malformed",
        )
    };
    let mut length = [0; 4];
    data.read_exact(&mut length).map_err(lost)?;
    let length = u64::from(u32::from_le_bytes(length));
    if length > MAX_DESCRIPTION {
        return Err(damaged());
    }
    let mut text = Vec::new();
    (&mut data)
        .take(length)
        .read_to_end(&mut text)
        .map_err(lost)?;
    let sent = Description::parse(&text).map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => CheckpointError::refused(error.to_string()),
        _ => damaged(),
    })?;
    let expected = sent
        .parts
        .iter()
        .try_fold(4 + length, |sum, part| sum.checked_add(*part));
    if expected != Some(size) {
        return Err(damaged());
    }
    let dir = received.dir(task_id).ok_or_else(damaged)?;
    let stored = || {
        disk::create_dir(&dir)?;
        check_space(&File::open(&dir)?, size)
    };
    let result = stored().map_err(lost).and_then(|()| {
        let description = Description {
            name: MOVE.to_owned(),
            ..sent.clone()
        };
        let mut draft = Draft::new(
            &dir,
            dir.join(MOVE),
            &received.key(),
            description,
            cancel.clone(),
        )?;
        for (part, &expected) in sent.parts.iter().enumerate() {
            let copied = draft.write(part, |out| {
                io::copy(&mut (&mut data).take(expected), out).map_err(lost)
            })?;
            if copied != expected {
                return Err(lost(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        draft.finish()
    });
    if result.is_err()
        && let Err(error) = received.discard(task_id)
    {
        tracing::warn!(task_id, %error, "cannot remove an incomplete checkpoint");
    }
    result
}
