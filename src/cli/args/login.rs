//! etcdctl's flags and variables for TLS, a user and a password, which every command that takes
//! endpoints has.

use std::io::{self, BufRead, IsTerminal, Read};

use crossterm::event::{self, Event, KeyCode, KeyModifiers};
use crossterm::terminal;
use quorate_client::Credentials;
use quorate_cluster::text::decode_text;

use super::tls::TlsArgs;
use crate::access::{Endpoints, Selector};
use crate::cli::prelude::*;

/// How much of standard input is read for a password. bcrypt uses only the first 72 bytes.
const MAX_PASSWORD_LINE_BYTES: u64 = 4096;

// As in etcdctl, an empty value counts as none. This has no `Debug`, which would show the password.
#[derive(clap::Args)]
pub(in crate::cli) struct LoginArgs {
    #[command(flatten)]
    pub(in crate::cli) tls: TlsArgs,
    /// Log in as this user. Without a password, it is asked for, or read from standard input
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "ETCDCTL_USER", hide_env_values = true)]
    #[arg(help_heading = "Authentication")]
    user: Option<String>,
    /// The user's password. Prefer the variable, because other users of the machine can see flags
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true, allow_hyphen_values = true)]
    #[arg(help_heading = "Authentication")]
    password: Option<String>,
}

impl LoginArgs {
    /// Selects the members that `--endpoints` names. This may wait for a password to be typed.
    pub(in crate::cli) fn select(&self, endpoints: &[String]) -> Result<Selector> {
        let urls = self.tls.endpoint_urls(endpoints)?;
        let tls = self.tls.load()?;
        Ok(Selector::Endpoints(Endpoints::new(urls, tls, self.credentials()?)))
    }

    /// The credentials; `None` if no user is given. This may wait for the password to be typed.
    pub(in crate::cli) fn credentials(&self) -> Result<Option<Credentials>> {
        let user = self.user.as_deref().filter(|user| !user.is_empty());
        let password = self.password.as_deref().filter(|password| !password.is_empty());

        Ok(Some(match (user, password) {
            (None, None) => return Ok(None),
            (None, Some(_)) => refuse!("a password needs a user; add --user NAME"),
            (Some(user), Some(password)) => Credentials::new(user, password),
            (Some(user), None) => match user.split_once(':') {
                Some((user, password)) => Credentials::new(user, password),
                None if io::stdin().is_terminal() => Credentials::new(user, prompt(user)?),
                None => Credentials::new(user, read_password_line()?),
            },
        }))
    }
}

fn read_password_line() -> Result<String, BadInput> {
    let mut line = Vec::new();
    let read = io::stdin().lock().take(MAX_PASSWORD_LINE_BYTES).read_until(b'\n', &mut line);

    match (read, decode_text(&line)) {
        (Ok(1..), Ok(line)) => Ok(line.trim_end_matches(['\r', '\n']).into()),
        _ => refuse!(
            "--user needs a password; set ETCDCTL_PASSWORD, or pass a line of UTF-8 on standard \
             input"
        ),
    }
}

fn prompt(user: &str) -> Result<String> {
    // In raw mode Ctrl-C is a key and not a signal, so the terminal is always restored.
    terminal::enable_raw_mode().context("cannot ask for the password; set ETCDCTL_PASSWORD")?;
    eprint!("Password of {user}: ");
    let password = read_typed_line();

    terminal::disable_raw_mode()?;
    eprint!("\n");
    password
}

fn read_typed_line() -> Result<String> {
    let mut line = String::new();
    loop {
        let Event::Key(key) = event::read()? else { continue };
        match (key.code, key.modifiers.contains(KeyModifiers::CONTROL)) {
            (KeyCode::Enter, _) | (KeyCode::Char('j'), true) => return Ok(line),
            (KeyCode::Char('c' | 'd'), true) => bail!("interrupted"),
            (KeyCode::Char('u'), true) => line.clear(),
            (KeyCode::Backspace, _) | (KeyCode::Char('h'), true) => {
                line.pop();
            }
            (KeyCode::Char(letter), false) => line.push(letter),
            _ => {}
        }
    }
}
