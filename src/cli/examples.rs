//! The examples of the man pages.

pub(super) struct Example {
    pub(super) purpose: &'static str,
    pub(super) command: &'static str,
}

const fn example(purpose: &'static str, command: &'static str) -> Example {
    Example { purpose, command }
}

const EXAMPLES: &[Example] = &[
    example("Test the configuration file without starting the daemon", "sudo vipd --check"),
    example(
        "Create a cluster of this host and web2",
        "sudo vipctl init --start --address 192.168.34.85 web2=192.168.34.133",
    ),
    example("Join a cluster, with the token that another host has printed", "sudo vipctl join"),
    example("See which host holds each address", "sudo vipctl status"),
    example("Watch the group lb during a failover", "sudo vipctl status lb --watch"),
    example("Learn why the group lb is where it is", "sudo vipctl explain lb"),
    example("Look up a word from the status", "vipctl explain no-majority"),
    example("Print events as they happen", "sudo vipctl events --follow"),
    example("Look for problems on this host", "sudo vipctl doctor"),
    example("Check that two hosts never served at once", "sudo vipctl audit"),
    example("Collect what happened in the last two hours", "sudo vipctl report --since 2h"),
    example(
        "Take this host out of service for two hours",
        "sudo vipctl standby --for 2h --reason upgrade",
    ),
    example("Put this host back into service", "sudo vipctl resume"),
    example("Move the group lb to web2", "sudo vipctl move lb web2"),
    example("Keep the group lb away from web1 for an hour", "sudo vipctl ban lb web1 --for 1h"),
    example("Let web1 hold the group lb again", "sudo vipctl unban lb web1"),
    example("Work on the proxy without moving the address", "sudo vipctl maintenance on --for 10m"),
    example("End the maintenance early", "sudo vipctl maintenance off"),
    example("After a reboot, wait until you can go on to the next host", "sudo vipctl wait"),
    example("Cut the power of web3", "sudo vipctl fence web3"),
    example(
        "After you have seen that two hosts are off, let the last one serve",
        "sudo vipctl fence confirm web2 web3",
    ),
    example("See which hosts were fenced", "sudo vipctl fence history"),
    example("Start a proxy at once after you have repaired it", "sudo vipctl cleanup lb"),
    example(
        "On a backup, measure a failover, which cuts open connections",
        "sudo vipctl drill lb --port 80",
    ),
    example("List the hooks", "sudo vipctl hook"),
    example("Send a sample event to the hook named alert", "sudo vipctl hook alert"),
    example("Change a setting on all hosts", "sudo vipctl edit"),
    example("List the earlier files", "sudo vipctl history"),
    example("Go back two changes", "sudo vipctl revert 2"),
    example("Look for mistakes in a file", "sudo vipctl check new.toml"),
    example("See what a new file would change", "sudo vipctl apply --dry-run new.toml"),
    example("Put it into force on all hosts", "sudo vipctl apply new.toml"),
    example("Read the file again on this host only", "sudo vipctl reload"),
    example("Print the file that is in force on web2", "sudo vipctl config web2"),
    example("Add a third host", "sudo vipctl node add web3 192.168.34.134"),
    example("Let web4 take the place of web3", "sudo vipctl node replace web3 web4 192.168.34.135"),
    example("Remove web3 from the cluster", "sudo vipctl node remove web3"),
    example(
        "Convert the keepalived files of two hosts",
        "vipctl import web1=web1.conf web2=web2.conf",
    ),
    example(
        "See what replacing keepalived here and on web2 would do",
        "sudo vipctl migrate --dry-run admin@web2",
    ),
    example("Create a cluster key", "sudo vipctl keygen /etc/vipd/secret"),
    example("Print the schema of the JSON that vipctl prints", "vipctl schema output"),
    example("Print the completion script for bash", "vipctl completions bash"),
    example("Write all man pages into the current directory", "vipctl man ."),
    example("Compare a recorded run with this version", "vipctl replay vipd.trace"),
];

impl Example {
    fn words(&self) -> impl Iterator<Item = &'static str> {
        self.command.trim_start_matches("sudo ").split(' ')
    }
}

/// The examples for a page such as `vipctl-node`, including those of its subcommands.
pub(super) fn of(page: &str) -> impl Iterator<Item = &'static Example> {
    let depth = page.split('-').count();
    EXAMPLES.iter().filter(move |example| example.words().take(depth).eq(page.split('-')))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::{Vipctl, Vipd};

    #[test]
    fn every_example_is_a_valid_command_line() {
        for example in of("vipctl") {
            Vipctl::try_parse_from(example.words()).expect(example.command);
        }
        for example in of("vipd") {
            Vipd::try_parse_from(example.words()).expect(example.command);
        }
        assert_eq!(of("vipctl").count() + of("vipd").count(), EXAMPLES.len());
    }
}
