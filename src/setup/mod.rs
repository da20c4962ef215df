//! What a run needs before anything else: its options, its files, its signals and its lock.

pub(crate) mod instance;
pub(crate) mod load;
pub(crate) mod options;
pub(crate) mod removed;
pub(crate) mod startup;
pub(crate) mod uses;
pub(crate) mod waiting;
