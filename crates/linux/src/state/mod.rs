//! Every file that vipd stores, and the files with its keys and passwords.

pub mod config_file;
pub mod decisions;
pub mod durable;
pub mod events;
pub mod failures;
pub mod history;
pub mod key_copies;
pub mod lease_trace;
pub mod membership;
pub mod name_list;
pub mod passwords;
pub mod power;
pub mod private;
pub mod reset_reason;
pub mod secret;
pub mod stored;
pub mod vote_store;
