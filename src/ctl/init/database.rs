//! Keeps `vipctl init` from writing a file that would leave the address of a primary on a replica.

use std::net::IpAddr;
use std::path::Path;

use vipd_formats::config::{Config, Product};

use crate::cli::InitArgs;
use crate::ctl::doctor::service::{Service, running_units};
use crate::ctl::failure::Failure;

/// The value of `--primary` for a cluster in which every host takes writes.
const ANY: &str = "any";

/// The check for the value of `--primary`, as the end of a file.
pub(super) fn role_check(primary: Option<&str>) -> Result<String, Failure> {
    let Some(script) = primary.filter(|script| *script != ANY) else { return Ok(String::new()) };
    if !Path::new(script).is_absolute() || !Path::new(script).is_file() {
        return Err(Failure::Usage(format!(
            "--primary needs the absolute path of an installed script, or `{ANY}`. Nothing was written"
        )));
    }

    Ok(format!(
        "\n# A host serves only while this script says that its database is the primary.\n\
         [[check]]\nname = \"primary\"\nrun = [{}]\nrole = \"primary\"\neffect = \"require\"\n",
        toml::Value::from(script)
    ))
}

/// Stops if the address of the new file is that of a database, and nothing finds its primary.
pub(super) async fn refuse_blind_file(
    args: &InitArgs,
    config: &Config,
    address: IpAddr,
) -> Result<(), Failure> {
    if args.primary.is_some()
        || config.groups.iter().any(|group| config.role_checks(group).next().is_some())
    {
        return Ok(());
    }

    let watched = config.groups.iter().find_map(|group| group.proxy.as_ref()?.unit());
    let database = match watched {
        Some(unit) if has_replicas(unit) => Some(unit.to_owned()),
        _ if args.proxy.is_some() => None,
        Some(unit) if Service::named(unit).await.is_running => None,
        // A proxy that is merely installed does not show what the address is for.
        Some(_) | None => database_with_clients(address).await,
    };
    let Some(unit) = database else { return Ok(()) };

    let name = unit.trim_end_matches(".service");
    Err(Failure::Other(format!(
        "{unit} is a database, and vipd cannot tell its primary from a replica. After a failover, the address \
         would stay on a replica, where writes fail. Nothing was written. Repeat the command with one of these:\n  \
         --proxy {name} --primary /etc/vipd/is-primary\n      if one host takes writes. Install that script on \
         every host. It must end with 0 on the\n      primary and with 1 on a replica: see \"Required checks\" in checks.md\n  \
         --proxy {name} --primary {ANY}\n      if every host takes writes, as with Galera\n  \
         --proxy none, or the name of another unit\n      if the address is not for this database"
    )))
}

/// Every member of etcd takes writes.
fn has_replicas(unit: &str) -> bool {
    Product::is_database_server(unit) && !unit.contains("etcd")
}

/// A database of this host that listens for other machines.
async fn database_with_clients(address: IpAddr) -> Option<String> {
    for unit in running_units().await.into_iter().filter(|unit| has_replicas(unit)) {
        if Service::named(&unit).await.has_clients(address) {
            return Some(unit);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_database_with_one_writer_needs_a_role() {
        for (unit, expected) in [
            ("redis-server.service", true),
            ("mariadb.service", true),
            ("postgresql@15-main.service", true),
            ("redis-sentinel.service", false),
            ("etcd.service", false),
            ("prometheus-mysqld-exporter.service", false),
            ("nginx.service", false),
        ] {
            assert_eq!(has_replicas(unit), expected, "{unit}");
        }
    }
}
