//! What an operator does with `vipctl` and with signals.

mod check;
mod decisions;
mod drill;
mod files;
mod init;
mod operation;
mod planned_move;
mod replay;
mod signals;
