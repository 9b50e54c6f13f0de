//! The terminal of `top`: its screen and its keys.

use std::{io, thread, time::Duration};

use ratatui::{
    DefaultTerminal,
    buffer::Buffer,
    crossterm::event::{self, Event},
    layout::Rect,
};
use tokio::sync::mpsc;

/// The interval at which the input thread checks whether it should exit.
const POLL: Duration = Duration::from_millis(100);

/// The number of keys that wait to be handled.
const MAX_KEYS: usize = 32;

/// The terminal, switched to its alternate screen. A drop or a panic restores the original screen.
pub(super) struct Terminal {
    terminal: DefaultTerminal,
    events: mpsc::Receiver<io::Result<Event>>,
}

impl Terminal {
    pub(super) fn open() -> io::Result<Self> {
        let (sender, events) = mpsc::channel(MAX_KEYS);
        let terminal = ratatui::try_init().inspect_err(|_| restore())?;
        // crossterm waits for keys in a blocking call.
        thread::spawn(move || {
            while !sender.is_closed() {
                let event = match event::poll(POLL) {
                    Ok(true) => event::read(),
                    Ok(false) => continue,
                    Err(error) => Err(error),
                };
                let is_last = event.is_err();
                if sender.blocking_send(event).is_err() || is_last {
                    return;
                }
            }
        });
        Ok(Self { terminal, events })
    }

    /// Waits for the next key press or resize.
    ///
    /// # Errors
    /// If no more keys can come, because the terminal is gone.
    pub(super) async fn next(&mut self) -> io::Result<Event> {
        let ended = || Err(io::ErrorKind::UnexpectedEof.into());
        self.events.recv().await.unwrap_or_else(ended)
    }

    pub(super) fn draw(&mut self, draw: impl FnOnce(Rect, &mut Buffer)) -> io::Result<()> {
        let drawn = self
            .terminal
            .draw(|frame| draw(frame.area(), frame.buffer_mut()));
        drawn.map(drop)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        restore();
    }
}

fn restore() {
    // If the terminal is gone, there is nothing to restore.
    let _ = ratatui::try_restore();
}
