//! Connections to other servers: HTTP, TLS and PostgreSQL.

pub(crate) mod dial;
pub(crate) mod http;
pub mod sessions;
pub(crate) mod tls;
