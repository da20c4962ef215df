//! Stores what must survive a run or a boot, in the background.

pub(crate) mod decisions;
pub(crate) mod file_on_disk;
pub(crate) mod files;
pub(crate) mod history_files;
pub(crate) mod membership_file;
pub mod renamed;
pub(crate) mod replaced_files;
pub mod state_dir;
pub(crate) mod store;
pub(crate) mod vote_file;
