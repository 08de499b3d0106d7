//! Defines `print!`, `println!`, `eprint!` and `eprintln!` for all of `src/cli/`, in place of the
//! macros of the standard library.
//!
//! The standard macros panic if the program that reads the output has ended, as in `quorate status
//! | head -1`. These macros ignore that, so the command finishes its work and returns its own exit
//! code. `src/cli/mod.rs` makes them available to the other modules with `#[macro_use]`.

use std::fmt;
use std::io::{Error, ErrorKind, Write, stderr, stdout};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

macro_rules! print {
    ($($text:tt)*) => { $crate::cli::terminal::print::to_stdout(format_args!($($text)*)) };
}

macro_rules! println {
    () => { $crate::cli::terminal::print::to_stdout(format_args!("\n")) };
    ($($text:tt)*) => {
        $crate::cli::terminal::print::to_stdout(format_args!("{}\n", format_args!($($text)*)))
    };
}

macro_rules! eprint {
    ($($text:tt)*) => { $crate::cli::terminal::print::to_stderr(format_args!($($text)*)) };
}

macro_rules! eprintln {
    ($($text:tt)*) => {
        $crate::cli::terminal::print::to_stderr(format_args!("{}\n", format_args!($($text)*)))
    };
}

/// Whether the program that read the standard output of this one has ended.
static READER_IS_GONE: AtomicBool = AtomicBool::new(false);

/// The first error while writing to standard output, apart from the end of its reader.
static FIRST_ERROR: Mutex<Option<Error>> = Mutex::new(None);

pub(in crate::cli) fn to_stdout(text: fmt::Arguments<'_>) {
    record_result(stdout().lock().write_fmt(text));
}

pub(in crate::cli) fn to_stderr(text: fmt::Arguments<'_>) {
    // An error is ignored, because it would have to be printed to standard error as well.
    let _ = stderr().lock().write_fmt(text);
}

/// Flushes standard output. Returns the first error that occurred while the command printed, so
/// that a command such as `quorate render > FILE` reports a failure if the disk was full.
pub(in crate::cli) fn flush_stdout() -> Result<(), Error> {
    record_result(stdout().flush());
    FIRST_ERROR.lock().take().map_or(Ok(()), Err)
}

/// Whether the program that read the standard output of this one has ended. A command that would
/// print for ever, such as one that follows a log, stops then.
pub(in crate::cli) fn is_reader_gone() -> bool {
    READER_IS_GONE.load(Ordering::Relaxed)
}

/// Records the result of writing to standard output, for [`flush_stdout`] and [`is_reader_gone`].
fn record_result(written: Result<(), Error>) {
    match written {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            READER_IS_GONE.store(true, Ordering::Relaxed);
        }
        Err(error) => _ = FIRST_ERROR.lock().get_or_insert(error),
    }
}
