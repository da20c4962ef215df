//! Tests the files with keys, passwords and certificates.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, HookKind, Member, TlsClient};
use vipd_linux::client::tls;
use vipd_linux::state::secret::{self, SecretError};
use vipd_linux::state::{key_copies, passwords};
use vipd_linux::system::image;
use vipd_linux::system::rights::{DAEMON, Rights};

use crate::setup::load::unusable_secrets;

use super::{Diagnosis, Preflight, Purpose};

pub(super) fn run_tests(tests: &Preflight, rights: Rights) -> Vec<Diagnosis> {
    let Preflight { config, member, purpose } = tests;
    let applies = match purpose {
        // Other users cannot find out which files vipd may read.
        Purpose::Check => member.is_some() && rights != Rights::Own,
        Purpose::Doctor { .. } | Purpose::Apply => !matches!(member, Some(Member::Witness(_))),
    };
    if !applies {
        return Vec::new();
    }
    let mut found = secrets(config, rights);
    let Some(me) = tests.node() else { return found };
    if *purpose == Purpose::Apply {
        // A host that is alone needs no key, and only the daemon has the credentials of its unit.
        found.retain(|result| result.name != "secret" || config.has_channel());
        found.extend(unusable_login(config, me).map(|why| Diagnosis::bad("password", why)));
    }
    if found.iter().all(|result| result.verdict != Verdict::Error) {
        found.extend(unusable_secrets(config).map(|why| Diagnosis::bad("password", why)));
    }
    found
}

/// Whether the files with secrets exist, and who can read them.
fn secrets(config: &Config, rights: Rights) -> Vec<Diagnosis> {
    let mut results = Vec::new();
    if rights == Rights::NoSuchUser {
        let text =
            format!("there is no user {DAEMON} on this host, so what it may read is not known");
        results.push(
            Diagnosis::new("user", Verdict::Warning, text)
                .fix("`systemd-sysusers`, unless you start vipd by hand as root"),
        );
    }
    results.extend(config.secret.as_deref().map(|path| {
        invalid_keys(path).unwrap_or_else(|| {
            let is_public = secret::read(path).map(|found| found.is_public);
            secret_file(
                "secret",
                path,
                Verdict::Error,
                is_public.map_err(|error| error.to_string()),
            )
        })
    }));
    let tokens = config.hooks.iter().filter_map(|hook| match &hook.what {
        HookKind::Post { token_file, .. } => token_file.as_deref(),
        HookKind::Run { .. } => None,
    });
    let passwords = config.groups.iter().filter_map(|group| group.password_file.as_deref());
    let others = config.database_passwords().chain(config.reach_secrets());
    let refused = passwords.chain(tokens).map(|path| (path, Verdict::Error));
    results.extend(refused.chain(others.map(|path| (path, Verdict::Warning))).map(
        |(path, public)| {
            let read = std::fs::File::open(path).and_then(|file| file.metadata());
            let read = read.map(|about| about.permissions().mode() & 0o007 != 0);
            let read = read.map_err(|e| format!("{}: {e}", path.display()));
            secret_file("password", path, public, read)
        },
    ));
    results.extend(config.tls_with_files().filter_map(tls_problem));
    results
}

/// A result if the file of keys has a mistake.
pub(crate) fn invalid_keys(path: &Path) -> Option<Diagnosis> {
    let why = match secret::read(path) {
        Err(SecretError::Keys { source, .. }) => source.to_string(),
        _ => key_copies::mistake_in(path)?,
    };
    let shown = path.display();
    Some(Diagnosis::bad("secret", format!("{shown}: {why}")).fix(format!(
        "copy the file from another host. If no host has a key yet: `rm {shown}; vipctl keygen {shown}`"
    )))
}

/// `read` says whether everybody can read the file, or why vipd cannot. `public` is the verdict on
/// a file that everybody can read: most of them are refused by vipd.
fn secret_file(
    name: &'static str,
    path: &Path,
    public: Verdict,
    read: Result<bool, String>,
) -> Diagnosis {
    let shown = path.display();
    match read {
        Ok(true) => {
            let text = format!("{shown}: everybody can read it");
            if public == Verdict::Error {
                let text = format!("{text}, so vipd refuses it");
                return Diagnosis::bad(name, text).fix(format!("`chmod o= {shown}`"));
            }
            // vipd may be reading it as one of those users.
            let command = image::share_command(shown);
            Diagnosis::new(name, public, text)
                .fix(format!("{command}. If another program needs that file, do this to a copy"))
        }
        Ok(false) => Diagnosis::good(name, shown.to_string()),
        Err(why) if path.exists() => {
            Diagnosis::bad(name, format!("{why}; vipd runs as user {DAEMON} and must read it"))
                .fix(image::share_command(shown))
        }
        Err(why) if name == "secret" => Diagnosis::bad(name, why).fix(format!(
            "copy it from another host, or make the first one: `vipctl keygen {shown}`"
        )),
        Err(why) => Diagnosis::bad(name, why).fix(format!("write the password into {shown}")),
    }
}

/// Reads the certificates and the key of a check or a webhook as the daemon would.
fn tls_problem(settings: &TlsClient) -> Option<Diagnosis> {
    if let Err(why) = tls::Client::load(settings) {
        let fix = format!("put the right file there on every host, readable for user {DAEMON}");
        return Some(Diagnosis::bad("tls", why).fix(fix));
    }
    let key = &settings.identity.as_ref()?.key;
    let is_public = key.metadata().ok()?.permissions().mode() & 0o007 != 0;
    is_public.then(|| secret_file("tls", key, Verdict::Warning, Ok(true)))
}

/// Why the node `me` could not log in to its cloud or its routers.
fn unusable_login(config: &Config, me: usize) -> Option<String> {
    let agents = config.groups.iter().flat_map(|group| &group.attach);
    let tokens =
        agents.flat_map(|agent| &agent.secrets).map(|secret| passwords::read(secret).err());
    let files = config.bgp_peers(me).into_iter().filter_map(|peer| peer.password_file);
    let why = tokens.chain(files.map(|file| passwords::read_file(&file).err())).flatten().next()?;
    Some(format!("{why}; `vipctl check FILE` there says what to do"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_vipd_would_refuse_is_an_error() {
        let path = std::env::temp_dir().join(format!("vipd-doctor-key-{}", std::process::id()));
        let text = format!(
            "cluster = {{ name = \"lb\", secret = {path:?} }}
            [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
            [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"
            [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]\n"
        );
        let (config, _) = vipd_formats::config::parse(&text).unwrap();
        let result = |key: &str, mode: u32| {
            std::fs::write(&path, key).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            let found = secrets(&config, Rights::Daemon).remove(0);
            (found.verdict, found.fix.unwrap_or_default())
        };
        let key = "000102030405060708090a0b0c0d0e0f";
        assert_eq!(result(key, 0o640), (Verdict::Ok, String::new()));
        let (verdict, fix) = result(key, 0o644);
        assert_eq!((verdict, fix), (Verdict::Error, format!("`chmod o= {}`", path.display())));
        let (verdict, fix) = result("", 0o640);
        assert!(verdict == Verdict::Error && fix.starts_with("copy the file"), "{fix}");
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn a_missing_file_of_a_check_or_a_webhook_is_named() {
        let text = include_str!("../../conf/minimal.toml").to_owned()
            + "ca = \"/no/check.pem\"\n[[hook]]\nurl = \"https://a/\"\nca = \"/no/hook.pem\"\n";
        let found = secrets(&vipd_formats::config::parse(&text).unwrap().0, Rights::Own);
        for name in ["/no/check.pem", "/no/hook.pem"] {
            assert!(found.iter().any(|one| one.text.starts_with(name)), "{name}");
        }
    }
}
