//! Checks and webhooks over https, against HAProxy.

use std::fmt::Write as _;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ALL_VERSIONS, ServerConfig};
use vipd_formats::config::{HookKind, Probe, parse};
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::hook::{self, Post};

use super::certificates::{self_signed, signed};
use super::rig::{
    ANSWER_TIMEOUT, Dir, Program, assert_found, check, file, in_namespace, probe_until,
};

const NAMED: &str = "subjectAltName=IP:127.0.0.1";
const GOOD: Result<&str, &str> = Ok("answered 200 OK");
const STRANGER: Result<&str, &str> = Err("its certificate is not trusted");

/// HAProxy with a port for each of these certificates and options: from 7000 on with TLS 1.3, and
/// from 7100 on with TLS 1.2. Port 6999 has no TLS.
async fn serve(dir: &Dir, binds: &[(&str, &str)]) -> Program {
    let mut text = "listen page\n mode http\n http-request return status 200\n".to_owned();
    for (n, (name, options)) in binds.iter().enumerate() {
        for (port, version) in [(7000 + n, "1.3"), (7100 + n, "1.2")] {
            let versions = format!("ssl-min-ver TLSv{version} ssl-max-ver TLSv{version}");
            let tls = format!("ssl crt DIR/{name}.both {versions} {options}");
            writeln!(text, " bind 127.0.0.1:{port} {tls}").unwrap();
        }
    }
    let text = text.replace("DIR", dir.0.to_str().unwrap()) + " bind 127.0.0.1:6999\n";
    let config = dir.write("haproxy.cfg", &text);
    let peer = Program::run(&["/usr/sbin/haproxy", "-db", "-f", config.to_str().unwrap()]);
    let plain = check(dir, "http = \"http://127.0.0.1:6999\"");
    probe_until(&plain, &Ok("127.0.0.1:6999 answered 200 OK")).await;
    peer
}

fn https(dir: &Dir, port: usize, keys: &str) -> Probe {
    check(dir, &format!("http = \"https://127.0.0.1:{port}/\"\n{keys}"))
}

#[test]
fn certificates_that_openssl_makes_by_default_are_accepted_if_they_are_trusted() {
    in_namespace(|| async {
        let dir = Dir::new("tls-servers");
        self_signed(&dir, "ca", "ca", "");
        self_signed(&dir, "twin", "ca", "");
        self_signed(&dir, "own", "web", &format!("-addext {NAMED}"));
        self_signed(&dir, "bare", "127.0.0.1", "-newkey rsa:2048");
        self_signed(&dir, "other", "127.0.0.1", "-addext subjectAltName=DNS:web");
        self_signed(&dir, "bound", "bound", "-addext nameConstraints=permitted;DNS:web");
        signed(&dir, "proper", "web", "ca", 2, NAMED);
        signed(&dir, "old", "127.0.0.1", "ca", 2, "");
        signed(&dir, "old-other", "web", "ca", 2, "");
        signed(&dir, "old-expired", "127.0.0.1", "ca", -1, "");
        signed(&dir, "old-bound", "127.0.0.1", "bound", 2, "");
        signed(&dir, "unnamed", "127.0.0.1", "ca", 2, "basicConstraints=CA:FALSE");
        signed(&dir, "client", "127.0.0.1", "ca", 2, "extendedKeyUsage=clientAuth");
        signed(&dir, "marked", "127.0.0.1", "ca", 2, "basicConstraints=CA:TRUE");
        signed(&dir, "expired", "web", "ca", -1, NAMED);
        let only_web = Err("is not valid for name 127.0.0.1, only for web: add");
        // The server's certificate, the one in `ca`, and the result.
        let rows = [
            ("own", "own", GOOD),
            ("own", "ca", STRANGER),
            ("bare", "bare", GOOD),
            ("bare", "other", STRANGER),
            ("other", "other", only_web),
            ("proper", "ca", GOOD),
            ("proper", "proper", GOOD),
            ("proper", "own", STRANGER),
            ("proper", "twin", Err("is not signed by the trusted authority of that name")),
            ("old", "ca", GOOD),
            ("old", "own", STRANGER),
            ("old", "twin", Err("no authority in `ca` has signed it")),
            ("old-other", "ca", only_web),
            ("old-expired", "ca", Err("its certificate expired at 2")),
            ("old-bound", "bound", Err("has version 1")),
            ("unnamed", "ca", GOOD),
            ("client", "ca", Err("is not meant for a server")),
            ("marked", "ca", Err("is marked as an authority")),
            ("expired", "ca", Err("its certificate expired at")),
            ("expired", "expired", Err("its certificate expired at 2")),
        ];
        let _peer = serve(&dir, &rows.map(|(name, ..)| (name, ""))).await;
        for (n, (_, ca, expected)) in rows.into_iter().enumerate() {
            for port in [7000 + n, 7100 + n] {
                assert_found(&https(&dir, port, &format!("ca = \"DIR/{ca}.pem\"")), expected).await;
                assert_found(&https(&dir, port, "tls = \"unverified\""), GOOD).await;
            }
        }
        assert_found(&https(&dir, 7000, ""), STRANGER).await;
        assert_found(&https(&dir, 6999, ""), Err("its answer is not TLS")).await;
    });
}

#[test]
fn a_server_that_shows_a_trusted_certificate_without_its_key_is_refused() {
    in_namespace(|| async {
        let dir = Dir::new("tls-copied");
        self_signed(&dir, "own", "127.0.0.1", "");
        signed(&dir, "old", "127.0.0.1", "own", 2, "");
        let listener = TcpListener::bind("127.0.0.1:7000").await.unwrap();
        for (shown, key) in [("own.pem", "old.key"), ("old.pem", "own.key")] {
            for version in ALL_VERSIONS {
                let chain = vec![CertificateDer::from_pem_file(dir.path(shown)).unwrap()];
                let key = PrivateKeyDer::from_pem_file(dir.path(key)).unwrap();
                let pair = CertifiedKey::new(chain, any_supported_type(&key).unwrap());
                let config = ServerConfig::builder_with_protocol_versions(&[version])
                    .with_no_client_auth()
                    .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
                let server = async {
                    let (stream, _) = listener.accept().await.unwrap();
                    TlsAcceptor::from(Arc::new(config)).accept(stream).await.is_ok()
                };
                let check = https(&dir, 7000, "ca = \"DIR/own.pem\"");
                let (is_begun, ()) = tokio::join!(server, assert_found(&check, Err("TLS with")));
                assert!(!is_begun, "{shown} {version:?}");
            }
        }
    });
}

#[test]
fn a_check_shows_its_client_certificate() {
    in_namespace(|| async {
        let dir = Dir::new("tls-clients");
        self_signed(&dir, "own", "127.0.0.1", "");
        self_signed(&dir, "stranger", "vipd", "");
        signed(&dir, "old", "vipd", "own", 2, "");
        signed(&dir, "new", "vipd", "own", 2, "extendedKeyUsage=clientAuth");
        let _peer = serve(&dir, &[("own", "verify required ca-file DIR/own.pem")]).await;
        for (keys, expected) in [
            ("", Err("it demands a client certificate")),
            ("cert-file = \"DIR/old.pem\"\nkey-file = \"DIR/old.key\"", GOOD),
            ("cert-file = \"DIR/new.both\"", GOOD),
            ("cert-file = \"DIR/stranger.both\"", Err("does not accept vipd's client certificate")),
        ] {
            for port in [7000, 7100] {
                let keys = format!("ca = \"DIR/own.pem\"\n{keys}");
                assert_found(&https(&dir, port, &keys), expected).await;
            }
        }
    });
}

#[test]
fn a_check_whose_files_cannot_be_used_has_not_failed_and_reads_them_again() {
    in_namespace(|| async {
        let dir = Dir::new("tls-files");
        self_signed(&dir, "own", "127.0.0.1", "");
        self_signed(&dir, "two", "two", "");
        nix::unistd::mkfifo(&dir.path("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let _peer = serve(&dir, &[("own", "")]).await;
        for (keys, words) in [
            ("ca = \"DIR/absent\"", "absent: No such file"),
            ("ca = \"DIR/pipe\"", "pipe: not a regular file"),
            ("ca = \"DIR/own.key\"", "own.key: no certificate in it"),
            ("cert-file = \"DIR/own.pem\"", "own.pem: no private key in it"),
            ("cert-file = \"DIR/own.pem\"\nkey-file = \"DIR/two.key\"", "two.key: not the key of"),
        ] {
            let found = Prober::new(&https(&dir, 7000, keys)).probe(ANSWER_TIMEOUT).await;
            assert!(
                matches!(&found, Err(ProbeError::Unknown(why)) if why.contains(words)),
                "{found:?}"
            );
        }
        let mut prober = Prober::new(&https(&dir, 7000, "ca = \"DIR/two.pem\""));
        assert!(matches!(prober.probe(ANSWER_TIMEOUT).await, Err(ProbeError::Failed(_))));
        std::fs::copy(dir.path("own.pem"), dir.path("two.pem")).unwrap();
        prober.probe(ANSWER_TIMEOUT).await.unwrap();
    });
}

#[test]
fn a_webhook_trusts_the_certificate_in_its_ca() {
    in_namespace(|| async {
        let dir = Dir::new("tls-webhook");
        self_signed(&dir, "own", "127.0.0.1", "");
        self_signed(&dir, "two", "127.0.0.1", "");
        let _peer = serve(&dir, &[("own", ""), ("two", "")]).await;
        for (port, is_sent) in [(7000, true), (7001, false)] {
            let ca = dir.path("own.pem").display().to_string();
            let keys = format!("[[hook]]\nurl = \"https://127.0.0.1:{port}?a=1\"\nca = \"{ca}\"");
            let what = parse(&file(&keys)).unwrap().0.hooks.remove(0).what;
            let HookKind::Post { url, tls, .. } = what else { panic!("a script") };
            let post = Post { url, token: None, tls, body: "{}".to_owned() };
            let result = hook::post(post, ANSWER_TIMEOUT).await.result;
            assert_eq!(result.is_ok(), is_sent, "{result:?}");
        }
    });
}
