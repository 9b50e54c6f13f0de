//! Sends a file as a stream of requests.

use std::io::{self, Read};

use tokio::sync::mpsc;

/// The largest number of bytes in a request.
const CHUNK: u64 = 256 << 10;

/// Sends the `request` for each chunk of `content`, until that ends or the receiver leaves. Blocks.
pub(crate) fn feed<T>(
    mut content: impl Read,
    sender: &mpsc::Sender<T>,
    request: impl Fn(Vec<u8>) -> T,
) -> io::Result<()> {
    loop {
        let mut data = Vec::with_capacity(CHUNK as usize);
        let count = content.by_ref().take(CHUNK).read_to_end(&mut data)?;
        if count == 0 || sender.blocking_send(request(data)).is_err() {
            return Ok(());
        }
    }
}
