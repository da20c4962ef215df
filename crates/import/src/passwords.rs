//! Finds passwords in commands, because everybody can read `vipd.toml`.

use vipd_formats::config::without_secrets;

/// Programs with an option for the password that no name gives away: the beginning of the program's
/// name, and of the option.
const OPTIONS: [(&str, &str); 11] = [
    ("mysql", "-p"),
    ("mariadb", "-p"),
    ("check_mysql", "-p"),
    ("mongo", "-p"),
    ("sshpass", "-p"),
    ("redis-cli", "-a"),
    ("valkey-cli", "-a"),
    ("ipmitool", "-P"),
    ("mosquitto_", "-P"),
    ("ldap", "-w"),
    // Its arguments are the user and the password.
    ("clustercheck", ""),
];

/// Whether a command seems to contain a password.
pub(super) fn has_password(argv: &[String]) -> bool {
    // An argument may be a whole command for a shell.
    let words: Vec<_> = argv.iter().flat_map(|word| word.split_whitespace()).collect();
    // This leaves the query of a URL to be judged by its names.
    let text = words.join(" ").replace("://", " ");
    let has_login = |word: &&str| {
        word.split_once("://").is_some_and(|(_, rest)| rest.contains('@') && rest.contains(':'))
    };
    let has_option = |(program, option): &(&str, &str)| {
        let is_program =
            |word: &&str| word.rsplit('/').next().is_some_and(|n| n.starts_with(program));
        let mut later = words.iter().skip_while(|word| !is_program(word)).skip(1);
        later.any(|word| word.starts_with(option))
    };
    // Beside a user, `-p` is a port only if it is a number.
    let has_user = words.iter().any(|word| word.starts_with("-u") || word.starts_with("--user"));
    let is_password = |(ix, word): (usize, &&str)| {
        let value = word.strip_prefix("-p").map(|rest| match rest {
            "" => words.get(ix + 1).copied().unwrap_or("0"),
            rest => rest,
        });
        value.is_some_and(|value| value.parse::<u16>().is_err())
    };
    without_secrets(&text) != text
        || words.iter().any(has_login)
        || words.iter().any(|word| is_secret_url(word))
        || OPTIONS.iter().any(has_option)
        || (has_user && words.iter().enumerate().any(is_password))
}

/// Whether the URL of another machine seems to be its own password, as that of a chat's webhook is.
fn is_secret_url(word: &str) -> bool {
    const SHORTEST_TOKEN: usize = 20;

    let Some((host, rest)) = word.split_once("://").and_then(|(_, url)| url.split_once(['/', '?']))
    else {
        return false;
    };
    let is_local = ["127.", "localhost", "[::1]"].iter().any(|name| host.starts_with(name));
    let is_token = |part: &str| {
        let is_no_word = |c: char| c.is_ascii_digit() || c.is_ascii_uppercase();
        part.len() >= SHORTEST_TOKEN && (part.contains(is_no_word) || !part.contains(['-', '_']))
    };
    let mut parts = rest.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_'));
    // Whoever knows a topic of ntfy can read it.
    !is_local && (parts.any(is_token) || host.starts_with("ntfy."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_told_from_words_that_only_sound_like_them() {
        let has = |command| has_password(&shlex::split(command).unwrap());
        for command in [
            "mysqladmin -umonitor -p1234 ping",
            "sh -c 'PGPASSWORD=pear psql'",
            "redis-cli -a pear ping",
            "curl -u me:pear http://127.0.0.1/",
            "curl http://me:pear@127.0.0.1/",
            "curl http://127.0.0.1/?token=pear",
            "curl -H 'Authorization: Bearer pear' http://127.0.0.1/",
            "/etc/probe --password pear",
            "/etc/probe -u me -p pear",
            "/usr/bin/clustercheck me pear",
            "curl -d text=up https://chat.example.com/hooks/PEARPEARPEARPEARPEARPEAR",
            "sh -c 'curl https://api.telegram.org/bot12:AAH-pear_pear-pear_pear/sendMessage'",
            "wget -q https://hc-ping.com/5a0c1e2f-0000-4000-8000-1234567890ab",
            "curl -d up https://ntfy.sh/pear",
        ] {
            assert!(has(command), "{command}");
        }
        for command in [
            "/etc/check-token-service",
            "/etc/probe --password-file /etc/a",
            "/etc/probe -u me -p 5432",
            "curl -f http://127.0.0.1/healthz?verbose",
            "curl -f http://192.0.2.7:8080/api/is-the-backend-still-alive",
            "curl -f http://localhost/actuator/health/livenessStateOfTheApp",
            "pidof mysqld",
            "mysqladmin -P3306 ping",
            "/usr/bin/clustercheck",
        ] {
            assert!(!has(command), "{command}");
        }
    }
}
