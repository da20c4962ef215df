//! `[sessions]`: where the database sessions of a failed host are ended.

use super::prelude::*;

/// The values of the key `tls`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionTls {
    Off,
    Verify,
}

words!(SessionTls { "off" => Off, "verify" => Verify });

table! {
    /// After it has replaced a silent host, the new holder ends that host's PostgreSQL sessions, to
    /// free their locks and connection slots. This needs a lease, which proves that the silent host
    /// no longer serves clients. Without this table, no sessions are ended.
    static SESSIONS = "[sessions]";
    struct SessionsKeys {
        /// The servers themselves, primary and standbys: not the proxy.
        servers: List<SocketAddr> = key("servers", list(&Text(&SOCKET), 1, 32))
            .required().example(r#"["192.168.34.140:5432", "192.168.34.141:5432"]"#);
        /// A role that is a member of `pg_signal_backend` and `pg_read_all_stats`.
        user: Field<String> = key("user", Text(&WORD)).default("vipd");
        /// The database to connect to. Sessions in all databases are ended.
        database: Field<String> = key("database", Text(&WORD)).default("postgres");
        /// File with its password, read each time.
        password_file: Field<PathBuf> =
            key("password-file", Text(&PATH)).example("/etc/vipd/sessions.password");
        /// With "verify", vipd connects only over TLS, and sends nothing until the server has shown
        /// a trusted certificate for its address in `servers`.
        tls: Field<SessionTls> =
            key("tls", SessionTls::WORDS).default("off").example("verify");
        /// PEM file with the only certificates that `tls = "verify"` trusts: authorities, or those of
        /// the servers themselves. It is read each time.
        ca: Field<PathBuf> = key("ca", Text(&PATH))
            .otherwise("those that the host trusts").example("/etc/vipd/postgres-ca.pem");
    }
}

impl SessionsKeys {
    pub(in crate::config) fn build(&self) -> Sessions {
        Sessions {
            servers: self.servers.values(),
            user: self.user.value(),
            database: self.database.value(),
            password_file: self.password_file.get(),
            tls: if self.tls.is(&SessionTls::Verify) {
                Tls::Verify { ca: self.ca.get() }
            } else {
                Tls::Off
            },
        }
    }
}

/// PostgreSQL servers on which the sessions of a failed host are ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sessions {
    /// The primary and the standbys.
    pub servers: Vec<SocketAddr>,
    /// The role to connect as.
    pub user: String,
    /// The database to connect to.
    pub database: String,
    /// File with the password.
    pub password_file: Option<PathBuf>,
    /// Whether to encrypt the connections.
    pub tls: Tls,
}

/// The encryption of a connection to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tls {
    /// No encryption.
    Off,
    /// TLS with a certificate for the server's address.
    Verify {
        /// PEM file with the only certificates to trust; `None` for those that the host trusts.
        ca: Option<PathBuf>,
    },
}
