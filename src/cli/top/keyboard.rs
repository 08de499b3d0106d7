//! Notices the key `q` while `top` refreshes its screen.

use std::io::stdin;
use std::time::Duration;

use rustix::io::{ioctl_fionread, read};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

use crate::cli::terminal::view::has_keyboard;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Gives the terminal its modes back when it is dropped.
#[derive(Default)]
pub(super) struct Keyboard {
    former_modes: Option<Termios>,
}

impl Keyboard {
    /// Never returns without a terminal. It polls, because the command may be sent to the background
    /// and brought back, and the shell then sets modes of its own.
    pub(super) async fn wait_for_quit(&mut self) {
        while !(has_keyboard() && self.is_quit_typed().unwrap_or(false)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_quit_typed(&mut self) -> rustix::io::Result<bool> {
        let mut modes = tcgetattr(stdin())?;
        if modes.local_modes.contains(LocalModes::ICANON) {
            self.former_modes.get_or_insert_with(|| modes.clone());
            // Unlike in raw mode, Ctrl-C and Ctrl-Z remain signals.
            modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            modes.special_codes[SpecialCodeIndex::VMIN] = 0;
            modes.special_codes[SpecialCodeIndex::VTIME] = 0;
            tcsetattr(stdin(), OptionalActions::Now, &modes)?;
        }
        let mut typed = [0; 64];
        let count = if ioctl_fionread(stdin())? > 0 { read(stdin(), &mut typed)? } else { 0 };
        Ok(typed[..count].contains(&b'q'))
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(modes) = self.former_modes.as_ref().filter(|_| has_keyboard()) {
            // An error means that the terminal was closed.
            let _ = tcsetattr(stdin(), OptionalActions::Now, modes);
        }
    }
}
