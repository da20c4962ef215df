//! Connections to other servers: HTTP, TLS and PostgreSQL.

pub(crate) mod dial;
pub mod http;
pub mod names;
pub mod sessions;
pub mod tls;
pub(crate) mod web;
