//! Each kind of check against the real programs: HAProxy, PostgreSQL, `PgBouncer`, Patroni,
//! processes, files, interfaces. The tests need root and these programs. Each runs in its own
//! network namespace.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

mod certificates;
mod database;
mod host;
mod pooler;
mod proxy;
pub(crate) mod rig;
mod sessions;
mod tls;
