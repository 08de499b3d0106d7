//! The folder in which the commands of a test list the homes that they know.

use std::path::{Path, PathBuf};

/// The variable that names the folder of known homes: each test has its own, and leaves the
/// machine's alone.
pub const HOMES: &str = "QUORATE_HOMES";

/// The folder of known homes of the test that has this home.
pub fn homes_beside(home: &Path) -> PathBuf {
    home.with_file_name("homes")
}
