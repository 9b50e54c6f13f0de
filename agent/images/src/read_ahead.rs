//! Reads a stream in one thread while another one uses it, so that decompressing and writing files overlap.

use std::{
    io::{self, Cursor, Read},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
};

/// The size of the pieces, and how many of them can wait.
const PIECE: usize = 128 << 10;
const WAITING: usize = 16;

type Piece = io::Result<Vec<u8>>;

/// The bytes that the other thread has read.
pub(crate) struct Ahead {
    pieces: Receiver<Piece>,
    current: Cursor<Vec<u8>>,
}

/// Calls `consume` with the bytes of `source`.
pub(crate) fn read_ahead<T>(
    source: impl Read + Send,
    consume: impl FnOnce(Ahead) -> T,
) -> io::Result<T> {
    let (sender, pieces) = sync_channel(WAITING);
    std::thread::scope(|scope| {
        std::thread::Builder::new().spawn_scoped(scope, move || produce(source, &sender))?;
        Ok(consume(Ahead {
            pieces,
            current: Cursor::default(),
        }))
    })
}

fn produce(mut source: impl Read, sender: &SyncSender<Piece>) -> Option<()> {
    loop {
        let mut piece = Vec::with_capacity(PIECE);
        let read = source.by_ref().take(PIECE as u64).read_to_end(&mut piece);
        if !piece.is_empty() {
            sender.send(Ok(piece)).ok()?;
        }
        match read {
            Ok(PIECE) => {}
            Ok(_) => return None,
            Err(error) => return sender.send(Err(error)).ok(),
        }
    }
}

impl Read for Ahead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64
            && let Ok(piece) = self.pieces.recv()
        {
            self.current = Cursor::new(piece?);
        }
        self.current.read(buffer)
    }
}
