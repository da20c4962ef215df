//! The files of the proxies, as an administrator would write them.

use std::fmt::Write as _;

use netns_tests::three_nodes::VIP;

use super::story::{Disturbance, Feature, Proxy, Story};

pub(super) const APPLICATION: &str = "192.168.34.20";
pub(super) const APPLICATION_PORT: u16 = 8000;
/// Those of the second backend or the replicas, of what the side check tests, and of the staging server.
pub(super) const SECOND_PORT: u16 = 8001;
pub(super) const SIDE_PORT: u16 = 8002;
pub(super) const STAGING_PORT: u16 = 8003;
/// There, the name of the site decides whether a client is served.
pub(super) const SITES_PORT: u16 = 8080;
const READERS_PORT: u16 = 5001;
pub(super) const ADMIN_SOCKET: &str = "/run/haproxy/admin.sock";
pub(super) const TLS_PORT: u16 = 443;
/// The proxies write their access log to this pipe.
pub(super) const LOG: &str = "/var/log/access.pipe";
/// The key and the certificate.
pub(super) const PEM: &str = "/etc/ssl/site.pem";

/// The file of the proxy on one host.
#[derive(Clone)]
pub(super) struct ProxyFile {
    pub(super) own_address: String,
    pub(super) ports: Vec<u16>,
    pub(super) has_ipv6: bool,
    /// Whether it serves the clients of [`SITES_PORT`].
    pub(super) has_site: bool,
    /// A line that a disturbance has added.
    pub(super) extra: &'static str,
}

impl Proxy {
    pub(super) fn unit(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Haproxy | Self::Pool => "haproxy",
            Self::Apache => "apache2",
            Self::PgBouncer => "pgbouncer",
            Self::Dnsmasq => "dnsmasq",
            Self::Postfix => "postfix@-",
        }
    }

    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Nginx => "/etc/nginx/nginx.conf",
            Self::Haproxy | Self::Pool => "/etc/haproxy/haproxy.cfg",
            Self::Apache => "/etc/apache2/apache2.conf",
            Self::PgBouncer => "/etc/pgbouncer/pgbouncer.ini",
            Self::Dnsmasq => "/etc/dnsmasq.conf",
            Self::Postfix => "/etc/postfix/main.cf",
        }
    }
}

/// The ports with which a story begins. `vipctl init` watches the first.
pub(super) fn first_ports(story: &Story) -> Vec<u16> {
    match story.proxy {
        Proxy::Pool if story.has(Feature::TwoPorts) => vec![5000, READERS_PORT],
        Proxy::Pool => vec![5000],
        Proxy::PgBouncer => vec![6432],
        Proxy::Dnsmasq => vec![53],
        Proxy::Postfix => vec![25],
        Proxy::Nginx | Proxy::Haproxy | Proxy::Apache => {
            if story.has(Feature::TwoPorts) {
                vec![TLS_PORT, 80]
            } else if story.has(Feature::TlsOnly) {
                vec![TLS_PORT]
            } else {
                vec![80]
            }
        }
    }
}

fn application(story: &Story) -> String {
    let host = if story.has(Feature::LocalApplication) { "127.0.0.1" } else { APPLICATION };
    format!("{host}:{APPLICATION_PORT}")
}

impl ProxyFile {
    pub(super) fn text(&self, story: &Story) -> String {
        let text = match story.proxy {
            Proxy::Nginx => self.nginx(story),
            Proxy::Haproxy | Proxy::Pool => self.haproxy(story),
            Proxy::Apache => self.apache(story),
            Proxy::PgBouncer => "[databases]\n[pgbouncer]\nlisten_addr = *\nlisten_port = 6432\n\
                 unix_socket_dir =\nauth_type = trust\nauth_file = /etc/pgbouncer/userlist.txt\n\
                 admin_users = app"
                .to_owned(),
            Proxy::Dnsmasq => "no-resolv\naddress=/site.test/192.0.2.1".to_owned(),
            Proxy::Postfix => "compatibility_level = 3.6\nmyhostname = site.test\n\
                 inet_protocols = ipv4\nsmtpd_peername_lookup = no\nalias_maps =\n\
                 mynetworks = 192.168.34.0/24\nsmtpd_junk_command_limit = 100000"
                .to_owned(),
        };
        format!("{text}\n")
    }

    /// Each address with its port.
    fn binds(&self, story: &Story) -> Vec<(String, u16)> {
        let mut addresses = vec!["0.0.0.0".to_owned()];
        if story.has(Feature::NamedAddresses) {
            addresses = vec![VIP.to_string(), self.own_address.clone(), "127.0.0.1".to_owned()];
        }
        if self.has_ipv6 {
            addresses.push("[::]".to_owned());
        }

        let on_all =
            |port: &u16| addresses.iter().map(|ip| (ip.clone(), *port)).collect::<Vec<_>>();
        self.ports.iter().flat_map(on_all).collect()
    }

    fn nginx(&self, story: &Story) -> String {
        let mut listen = String::new();
        for (ip, port) in self.binds(story) {
            let _ = writeln!(
                listen,
                "listen {ip}:{port}{};",
                if port == TLS_PORT { " ssl" } else { "" }
            );
        }
        let limit = if story.has(Feature::LowLimit) { 80 } else { 2000 };
        let cache = if story.has(Feature::Cache) {
            "proxy_cache_path /var/cache/site keys_zone=site:1m inactive=25s;
             proxy_cache site; proxy_cache_valid 200 1s;"
        } else {
            ""
        };

        format!(
            "user www-data; pid /run/nginx.pid; worker_processes 1; worker_rlimit_nofile 4000;
             events {{ worker_connections {limit}; }}
             http {{
               access_log {LOG}; keepalive_requests 100000; proxy_connect_timeout 2s;
               proxy_read_timeout 10m; proxy_http_version 1.1;
               {cache}
               {extra}
               {sites}
               server {{
                 {listen}
                 ssl_certificate {PEM}; ssl_certificate_key {PEM};
                 location / {{ proxy_pass http://{application}; }}
               }}
             }}",
            application = application(story),
            extra = self.extra,
            sites = self.sites(story)
        )
    }

    /// The sections for [`SITES_PORT`], in a story that adds a site.
    fn sites(&self, story: &Story) -> String {
        if !story.has_step(Disturbance::AddSite) {
            return String::new();
        }

        let application = application(story);
        let (entrance, site) = if story.is_haproxy() {
            (
                format!("frontend sites\n bind :{SITES_PORT}\n use_backend %[req.hdr(host)]\n"),
                format!("backend site.test\n server a {application} check inter 1s\n"),
            )
        } else {
            (
                format!("server {{ listen {SITES_PORT} default_server; return 404; }}\n"),
                format!(
                    "server {{ listen {SITES_PORT}; server_name site.test;
                       location / {{ proxy_pass http://{application}; }} }}"
                ),
            )
        };
        if self.has_site { entrance + &site } else { entrance }
    }

    fn haproxy(&self, story: &Story) -> String {
        let is_pool = story.proxy == Proxy::Pool;
        let is_limited = story.has(Feature::LowLimit);

        let mut text = "global\n user haproxy\n group haproxy\n".to_owned();
        let _ = writeln!(text, " maxconn {}", if is_limited && !is_pool { 40 } else { 2000 });
        if story.has(Feature::AdminSocket) {
            let _ = writeln!(
                text,
                " stats socket {ADMIN_SOCKET} mode 660 group haproxy level admin\n stats timeout 5m"
            );
        }
        let _ = writeln!(text, "defaults\n mode {}", if is_pool { "tcp" } else { "http" });
        text += " timeout connect 2s\n timeout client 5m\n timeout server 5m\n timeout queue 10s\n";
        if story.has(Feature::StatisticsPort) {
            text += "listen statistics\n mode http\n bind :1936\n stats enable\n stats uri /\n";
        }

        text += "frontend site\n default_backend application\n";
        let has_readers = is_pool && story.has(Feature::TwoPorts);
        if has_readers {
            let _ = writeln!(text, " use_backend second if {{ dst_port {READERS_PORT} }}");
        }
        for (ip, port) in self.binds(story) {
            let family = if ip == "[::]" { " v6only" } else { "" };
            let tls = if port == TLS_PORT { format!(" ssl crt {PEM}") } else { String::new() };
            let _ = writeln!(text, " bind {ip}:{port}{family}{tls}");
        }

        let limit = if is_limited && is_pool { " maxconn 30" } else { "" };
        let check = if story.has(Feature::StagingServer) { "" } else { " check inter 1s" };
        let _ =
            writeln!(text, "backend application\n server a {}{check}{limit}", application(story));
        if has_readers || story.has(Feature::SecondBackend) {
            let _ = writeln!(text, "backend second\n server b {APPLICATION}:{SECOND_PORT} check");
        }
        if story.has(Feature::StagingServer) {
            let _ = writeln!(
                text,
                "backend staging\n server c {APPLICATION}:{STAGING_PORT} check inter 1s"
            );
        }
        if story.has(Feature::UncheckedServer) {
            text += "backend certificates\n server renewal 127.0.0.1:8402\n";
        }
        text + &self.sites(story) + self.extra
    }

    fn apache(&self, story: &Story) -> String {
        let mut text = String::new();
        for name in ["mpm_event", "authz_core", "proxy", "proxy_http", "ssl"] {
            let _ =
                writeln!(text, "LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so");
        }
        for (ip, port) in self.binds(story) {
            let _ = writeln!(
                text,
                "Listen {ip}:{port} {}",
                if port == TLS_PORT { "https" } else { "http" }
            );
        }
        let limit = if story.has(Feature::LowLimit) { 25 } else { 150 };

        format!(
            "{text}ServerName site.test\nUser www-data\nGroup www-data\nPidFile ${{APACHE_PID_FILE}}
             ErrorLog /var/log/apache2/error.log\nCustomLog {LOG} \"%h %r\"
             MaxRequestWorkers {limit}\nMaxKeepAliveRequests 0\nProxyTimeout 600
             ProxyPass / http://{application}/ connectiontimeout=2 retry=1
             <VirtualHost *:80>\nSSLEngine off\n</VirtualHost>
             <VirtualHost *:{TLS_PORT}>\nSSLEngine on\nSSLCertificateFile {PEM}\n</VirtualHost>
             {extra}",
            application = application(story),
            extra = self.extra
        )
    }
}
