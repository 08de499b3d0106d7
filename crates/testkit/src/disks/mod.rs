//! Disks that fail, hang, are slow or lose their power. Each is a library in C that a process preloads.

pub mod broken_files;
pub mod failing_disk;
pub mod hanging_disk;
pub mod power;
pub mod slow_reads;
pub mod undo;
