//! Collects keepalived's files of all hosts, and converts them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_formats::config;
use vipd_import::{Import, ImportError, Machine, Request, Source};
use vipd_linux::net::local::is_here;
use vipd_linux::process::program;

use crate::cli::{self, Common};
use crate::ctl::failure::Failure;
use crate::ctl::import::{ThisHost, find_addresses, refuse};
use crate::ctl::init::own;

use super::record::{Answers, Record};

const HOME: &str = "/etc/keepalived";
pub(super) const USUAL_FILE: &str = "/etc/keepalived/keepalived.conf";
/// Long enough to type a password.
const SSH_LIMIT: Duration = Duration::from_mins(2);

/// This host, and the path of the file that its keepalived uses.
#[derive(Clone, Debug)]
pub(super) struct Here {
    pub(super) name: String,
    pub(super) file: String,
}

/// What a host sends to the first one.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sent {
    name: String,
    file: String,
    address: Option<IpAddr>,
    answers: Answers,
}

/// The converted files.
pub(super) struct Conversion {
    pub(super) import: Import,
    pub(super) record: Record,
    /// The other hosts, each with the argument for ssh if it was asked that way. Only the first host
    /// knows them.
    pub(super) others: BTreeMap<String, Option<String>>,
}

/// Answers the import from a record. What is missing there is read from this host or from a copy of
/// another one's files, and is added.
struct Files<'a> {
    here: &'a str,
    /// The copy of `keepalived.conf`, by the name of its host.
    copies: BTreeMap<String, PathBuf>,
    /// Whether the users of this host may be looked up. If the first host has not seen them, a further
    /// one would get another result.
    sees_users: bool,
    answers: RefCell<Answers>,
}

impl Files<'_> {
    /// The directory of a host's copy, and the beginning of `path` that it stands for.
    fn copy_of(&self, host: &str, path: &str) -> Option<(String, &'static str)> {
        let dir = self.copies.get(host)?.parent()?.display().to_string();
        Some((dir, if Path::new(path).starts_with(HOME) { HOME } else { "" }))
    }

    fn read_now(&self, name: &str) -> Result<Vec<u8>, String> {
        let Some((host, path)) = name.split_once(':') else { return ThisHost.read(name) };
        if host == self.here {
            return ThisHost.read(path);
        }
        let (dir, root) = self.copy_of(host, path).ok_or("that host has not sent it")?;
        if path == USUAL_FILE {
            return ThisHost.read(&self.copies[host].display().to_string());
        }
        // A script of this host stands in for one that was not copied. The other host compares it.
        ThisHost.read(&path.replacen(root, &dir, 1)).or_else(|_| ThisHost.read(path))
    }

    fn list_now(&self, name: &str) -> Option<Vec<String>> {
        let Some((host, pattern)) = name.split_once(':') else { return ThisHost.list(name) };
        let (dir, root) =
            if host == self.here { (String::new(), "") } else { self.copy_of(host, pattern)? };
        let found = ThisHost.list(&pattern.replacen(root, &dir, 1))?;
        Some(found.iter().map(|path| format!("{host}:{}", path.replacen(&dir, root, 1))).collect())
    }
}

impl Machine for Files<'_> {
    fn list(&self, pattern: &str) -> Option<Vec<String>> {
        let lists = &mut self.answers.borrow_mut().lists;
        lists.entry(pattern.to_owned()).or_insert_with(|| self.list_now(pattern)).clone()
    }

    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        // Of a compiled program, the import needs to know only that it is one.
        let shorten = |bytes: Vec<u8>| if bytes.starts_with(b"\x7fELF") { vec![0] } else { bytes };
        let files = &mut self.answers.borrow_mut().files;
        files.entry(path.to_owned()).or_insert_with(|| self.read_now(path).map(shorten)).clone()
    }

    fn has_user(&self, name: &str) -> bool {
        let users = &mut self.answers.borrow_mut().users;
        *users.entry(name.to_owned()).or_insert_with(|| ThisHost.has_user(name))
    }

    fn has_user_on(&self, host: &str, name: &str) -> Option<bool> {
        let users = &mut self.answers.borrow_mut().users;
        let key = format!("{host}:{name}");
        if host == self.here && self.sees_users {
            users.insert(key.clone(), ThisHost.has_user(name));
        }
        users.get(&key).copied()
    }
}

fn request(record: &Record, files: &Files<'_>) -> Result<Request, Failure> {
    let source = |(host, path): (&String, &String)| {
        let name = format!("{host}:{path}");
        let bytes = files.read(&name).map_err(|why| {
            let shown = files.copies.get(host).map_or(name.clone(), |p| p.display().to_string());
            Failure::Other(format!("cannot read {shown} (4 MiB at most): {why}"))
        })?;
        Ok(Source { host: host.clone(), name, bytes })
    };
    let dir = Path::new(cli::CONFIG_FILE).parent().unwrap_or(Path::new("/"));
    Ok(Request {
        sources: record.hosts.iter().map(source).collect::<Result<_, Failure>>()?,
        addresses: record.addresses.clone(),
        dir: dir.display().to_string(),
        with_key: true,
        ..Request::default()
    })
}

/// Reads the files of this host for the first one.
pub(super) fn describe(here: &Here) -> Result<Sent, Failure> {
    let (copies, answers) = Default::default();
    let files = Files { here: &here.name, copies, sees_users: true, answers };
    let mut record = Record::new(String::new());
    record.hosts.insert(here.name.clone(), here.file.clone());
    let mut request = request(&record, &files)?;
    let mut address = None;
    // The first host reports all other errors.
    if let Err(ImportError::UnknownAddresses(hosts)) = vipd_import::import(&request, &files) {
        address = own::address_for(hosts.first().and_then(|(_, near)| *near), &[]);
        // With any address, the import goes on to the scripts.
        let any = address.unwrap_or(IpAddr::from([192, 0, 2, 1]));
        request.addresses.insert(here.name.clone(), any);
        drop(vipd_import::import(&request, &files));
    }
    let Here { name, file } = here.clone();
    Ok(Sent { name, file, address, answers: files.answers.into_inner() })
}

/// Runs `vipctl migrate` with an option as root on another host. `target` is `HOST` or `USER@HOST`.
pub(super) async fn ssh(target: &str, option: &str, input: &[u8]) -> Result<Vec<u8>, String> {
    let (user, host) = target.rsplit_once('@').unwrap_or(("root", target));
    let mut argv = vec!["ssh", "-l", user, "-o", "ConnectTimeout=10", "--", host];
    if user != "root" {
        argv.extend(["sudo", "-n"]);
    }
    argv.extend(["vipctl", "migrate", option]);

    let as_root = program::run_in_foreground(&argv, input, SSH_LIMIT);
    let Some(caller) = std::env::var("SUDO_USER").ok().filter(|_| user != "root") else {
        return as_root.await;
    };
    // The keys for such a login usually belong to the user who has called sudo.
    let as_caller = [&["runuser", "-u", &caller, "--"], &argv[..]].concat();
    match program::run_in_foreground(&as_caller, input, SSH_LIMIT).await {
        Err(why) if why.contains("Permission denied") => as_root.await.map_err(|_| why),
        result => result,
    }
}

/// Whether an argument names this host. The same command may be typed on every host.
fn is_this_host(argument: &str, here: &Here) -> bool {
    let host = argument.split('=').next().and_then(|login| login.rsplit('@').next());
    host.is_some_and(|host| config::same_host(host, &here.name) || host.parse().is_ok_and(is_here))
}

async fn ask(target: &str) -> Result<Sent, Failure> {
    let answer = ssh(target, "--send", &[]).await.and_then(|bytes| {
        // Before it, the remote shell may have printed a greeting.
        let line = bytes.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        let sent = serde_json::from_slice::<Sent>(line).ok();
        sent.filter(|sent| config::is_host_name(&sent.name))
            .ok_or("its answer is damaged".to_owned())
    });
    answer.map_err(|why| {
        Failure::Other(format!(
            "cannot get keepalived's files from {target}: {why}\nNothing was changed. Check the \
             name, and that this version of vipd is installed there. If root cannot log in by ssh, write \
             USER@HOST with a user who may use sudo there without a password. \
             Or copy its {HOME} here, and write HOST=DIRECTORY"
        ))
    })
}

/// On the first host: converts the files of the hosts that `arguments` name. `record` has the key.
pub(super) async fn begin(
    common: &Common,
    here: &Here,
    arguments: &[String],
    mut record: Record,
) -> Result<Conversion, Failure> {
    let (mut copies, mut others, mut offered) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    let mut answers = Answers::default();
    for argument in arguments.iter().filter(|argument| !is_this_host(argument, here)) {
        if let Some((host, path)) = argument.split_once('=') {
            let path = std::path::absolute(path).unwrap_or_default();
            let file = if path.is_dir() { path.join("keepalived.conf") } else { path };
            copies.insert(host.to_owned(), file);
            others.insert(host.to_owned(), None);
            record.hosts.insert(host.to_owned(), USUAL_FILE.to_owned());
        } else {
            let sent = ask(argument).await?;
            // Its files would pass for those of that host, and root would run copies of its scripts.
            if others.keys().chain([&here.name]).any(|name| config::same_host(name, &sent.name)) {
                return Err(Failure::Other(format!(
                    "{argument} calls itself {}, like this host or another one that you have named. Nothing \
                     was changed. Name each other host once, and check their host names",
                    sent.name
                )));
            }
            answers.add_host(&sent.name, sent.answers);
            offered.extend(sent.address.map(|address| (sent.name.clone(), address)));
            others.insert(sent.name.clone(), Some(argument.clone()));
            record.hosts.insert(sent.name, sent.file);
        }
    }
    if others.is_empty() {
        return Err(Failure::Usage("name the other hosts that run keepalived".to_owned()));
    }
    record.hosts.insert(here.name.clone(), here.file.clone());
    let files = Files { here: &here.name, copies, sees_users: true, answers: answers.into() };
    let mut request = request(&record, &files)?;
    let mut made = vipd_import::import(&request, &files);
    if let Err(ImportError::UnknownAddresses(mut hosts)) = made {
        offered.retain(|name, _| hosts.iter().any(|(host, _)| host == name));
        hosts.retain(|(host, _)| !offered.contains_key(host));
        request.addresses.append(&mut offered);
        find_addresses(&mut request, hosts)?;
        made = vipd_import::import(&request, &files);
    }
    let import = made.map_err(|why| refuse(common, &why))?;
    record.addresses = request.addresses;
    record.answers = files.answers.into_inner();
    record.toml.clone_from(&import.toml);
    Ok(Conversion { import, record, others })
}

/// On a further host: repeats the import of the first one, with the files that are here now.
pub(super) fn repeat(
    common: &Common,
    here: &Here,
    mut record: Record,
) -> Result<Conversion, Failure> {
    let Some(name) = record.hosts.keys().find(|host| config::same_host(host, &here.name)).cloned()
    else {
        let names: Vec<_> = record.hosts.keys().map(String::as_str).collect();
        return Err(Failure::Other(format!(
            "this host is called {}, but the migration was begun for {}. Undo it on the hosts that run \
             vipd, and begin again with the host names that `hostname` prints",
            here.name,
            names.join(", ")
        )));
    };
    record.hosts.insert(name.clone(), here.file.clone());
    record.answers.remove_host(&name);
    let sees_users = record.answers.has_users_of(&name);
    let answers = std::mem::take(&mut record.answers).into();
    let files = Files { here: &name, copies: BTreeMap::new(), sees_users, answers };
    let made = vipd_import::import(&request(&record, &files)?, &files);
    let import = made.map_err(|why| refuse(common, &why))?;
    if import.toml != record.toml {
        let line = import.toml.lines().zip(record.toml.lines()).find(|(is, was)| is != was);
        let line =
            line.map_or_else(String::new, |(is, was)| format!(" (`{is}` instead of `{was}`)"));
        return Err(Failure::Other(format!(
            "keepalived's files or scripts on this host differ from those that the first host has \
             converted{line}. Nothing was changed. Run `vipctl migrate --undo` on the hosts that run \
             vipd, and begin again with the current files"
        )));
    }
    record.answers = files.answers.into_inner();
    Ok(Conversion { import, record, others: BTreeMap::new() })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    const FILE: &str = "global_defs {\nenable_script_security\n}\nvrrp_instance web {\n\
        interface eth0\nvirtual_router_id 85\nvirtual_ipaddress {\n192.0.2.85/24\n}\n\
        notify_master /bin/true\n}\n";

    /// A host with keepalived's file. Like the machine of the tests, it lacks `keepalived_script`.
    fn host(test: &str, name: &str) -> Here {
        assert!(!ThisHost.has_user("keepalived_script"), "this test needs a machine without it");
        let file = std::env::temp_dir().join(format!("vipd-{test}-{name}-{}", std::process::id()));
        std::fs::write(&file, FILE).unwrap();
        Here { name: name.to_owned(), file: file.display().to_string() }
    }

    /// Converts the files on lb1, with what is known of lb2. Returns the file that lb2 then gets.
    fn migrate(test: &str, adapt: fn(&mut Answers), sees_users: bool) -> Result<String, Failure> {
        let hosts = [host(test, "lb1"), host(test, "lb2")];
        let mut record = Record::new(String::new());
        for (host, last) in hosts.iter().zip(1..) {
            record.hosts.insert(host.name.clone(), host.file.clone());
            record.addresses.insert(host.name.clone(), IpAddr::from([192, 0, 2, last]));
        }
        let mut answers = Answers::default();
        answers.add_host("lb2", describe(&hosts[1])?.answers);
        adapt(&mut answers);

        let (copies, answers) = (BTreeMap::new(), answers.into());
        let files = Files { here: "lb1", copies, sees_users, answers };
        record.toml = vipd_import::import(&request(&record, &files)?, &files).unwrap().toml;
        record.answers = files.answers.into_inner();

        let common = cli::Vipctl::parse_from(["vipctl", "migrate"]).common;
        let repeated = repeat(&common, &hosts[1], Record::parse(&record.bytes())?);
        for host in hosts {
            std::fs::remove_file(host.file).unwrap();
        }
        Ok(repeated?.import.toml)
    }

    #[test]
    fn a_script_that_ran_on_no_host_is_left_out_on_all() {
        let toml = migrate("sent", |_| {}, true).unwrap();
        assert!(!toml.contains("[[hook]]"), "{toml}");
    }

    #[test]
    fn a_host_whose_files_were_copied_keeps_its_script_and_gets_the_same_file() {
        let toml = migrate("copied", |answers| answers.users.clear(), true).unwrap();
        assert!(toml.contains("[[hook]]") && toml.contains("nodes = [\"lb2\"]"), "{toml}");
    }

    #[test]
    fn a_record_without_the_users_of_any_host_gives_its_old_result() {
        let toml = migrate("old", |answers| answers.users.clear(), false).unwrap();
        assert!(toml.contains("user = \"root\"") && !toml.contains("nodes ="), "{toml}");
    }

    #[test]
    fn a_host_that_has_lost_the_account_since_is_refused() {
        let had_it = |answers: &mut Answers| answers.users.values_mut().for_each(|has| *has = true);
        let refused = migrate("lost", had_it, true).unwrap_err();
        assert!(format!("{refused:?}").contains("differ from those"), "{refused:?}");
    }
}
