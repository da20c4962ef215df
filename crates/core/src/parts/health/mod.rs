//! How good a host is for a group, and when a better one takes it over.
//!
//! Each judgement of a host follows only from those above it:
//!
//! | judgement | question | made by | from | read by |
//! |---|---|---|---|---|
//! | `Fitness` | What counts besides the checks? | [`fitness`], which only keeps it | the client probe, the host's flaws, earlier failures | the three below |
//! | `Standing` | How bad is its service now? | `standing::judge` | the checks, the proxy, the addresses; of `Fitness`, the probe and a missing route | the two below, the brake, the other hosts |
//! | `Answer` | Could it take over now? | `readiness::Readiness::assess` | `Standing`; of `Fitness`, the flaws, the probe and a streak of failures; how its offer compares with the holder's | `Rank`, voluntary moves, the status, the other hosts |
//! | `Rank` | Which host is best? | `Group::rank` | `Standing`, failed scores and the priority; on a backup also the earlier failures in `Fitness`, and a worse `Answer` than another backup's | adverts, votes and [`handover`] |
//!
//! `Fitness` remembers each penalty that `Standing` has caused, so that a recovery counts only after a delay.

pub(crate) mod brake;
pub mod check;
pub(crate) mod damping;
mod election;
pub(crate) mod fitness;
pub(crate) mod handover;
pub(crate) mod new_checks;
pub mod proxy_checks;
pub(crate) mod readiness;
pub mod runs;
pub(crate) mod servers;
mod signs;
pub mod standing;
pub mod takeover;
