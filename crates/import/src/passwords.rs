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

/// In a URL with one of these, a long part is a token even if it reads like words.
const TOKEN_SIGNS: [&str; 5] = ["hook", "/bot", "hc-ping.", "/ping/", "/push/"];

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
    let expects_token = TOKEN_SIGNS.iter().any(|sign| word.contains(sign));
    let is_token = |part: &str| {
        let is_no_word = |c: char| c.is_ascii_digit() || c.is_ascii_uppercase();
        let is_plain = part.contains(['-', '_']) && !part.contains(is_no_word);
        part.len() >= SHORTEST_TOKEN && !is_plain && (expects_token || !is_words(part))
    };
    let mut parts = rest.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_'));
    // Whoever knows a topic of ntfy can read it.
    !is_local && (parts.any(is_token) || host.starts_with("ntfy."))
}

/// Whether a part of a URL reads like words, as `Microsoft-Server-ActiveSync` does.
fn is_words(part: &str) -> bool {
    let words = words(part);
    let is_number = |word: &&[u8]| word[0].is_ascii_digit();
    let is_short_if_no_word = |word: &&[u8]| word.len() <= 5 || word[1].is_ascii_lowercase();
    let has_digit_within_word = part
        .as_bytes()
        .windows(3)
        .any(|three| three[0].is_ascii_digit() && three[1..].iter().all(u8::is_ascii_lowercase));
    let has_shape = part.len() >= 4 * words.len()
        && words.iter().copied().filter(is_number).count() <= 2
        && words.iter().all(is_short_if_no_word)
        && !has_digit_within_word;

    // Where words run together, only their letters tell them from a token.
    let run_together = words.iter().any(|word| word.len() > 12);
    let least_common = if run_together { 80 } else { 66 };
    let has_letters =
        percent(part, "aeiouy") >= 25 && percent(part, "acdehilmnoprstuy") >= least_common;

    let is_hex = part.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    has_shape && has_letters && !is_hex
}

/// Splits `OWAHealth-v2` into `OWA`, `Health`, `v` and `2`.
fn words(part: &str) -> Vec<&[u8]> {
    let bytes = part.as_bytes();
    let begins_word = |at: usize| {
        let (before, this) = (bytes[at - 1], bytes[at]);
        let is_before_lowercase = bytes.get(at + 1).is_some_and(u8::is_ascii_lowercase);
        let is_initial =
            this.is_ascii_uppercase() && (before.is_ascii_lowercase() || is_before_lowercase);
        is_initial || before.is_ascii_digit() != this.is_ascii_digit()
    };

    let starts = (1..bytes.len()).filter(|at| begins_word(*at));
    let bounds: Vec<_> = [0].into_iter().chain(starts).chain([bytes.len()]).collect();
    let pieces = bounds.windows(2).map(|two| &bytes[two[0]..two[1]]);
    let words = pieces.flat_map(|piece| piece.split(|byte| !byte.is_ascii_alphanumeric()));
    words.filter(|word| !word.is_empty()).collect()
}

/// How many percent of the letters of `text` are among `some`.
fn percent(text: &str, some: &str) -> usize {
    let letters = text.chars().filter(char::is_ascii_alphabetic).map(|c| c.to_ascii_lowercase());
    let among = letters.clone().filter(|letter| some.contains(*letter)).count();
    100 * among / letters.count().max(1)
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

    #[test]
    fn long_words_in_a_url_are_no_secret() {
        for path in [
            "Microsoft-Server-ActiveSync/healthcheck.htm",
            "actuator/health/livenessStateOfTheApp",
            "healthcheckforloadbalancer",
            "SharePoint2019HealthCheck.aspx",
            "OWAHealthCheckService",
            "k8s-ingress-health-check",
            "status?service=Customer_Portal_Frontend_v2",
        ] {
            assert!(!is_secret_url(&format!("https://192.0.2.7/{path}")), "{path}");
        }
    }

    #[test]
    fn the_tokens_of_services_are_secret_even_if_they_read_like_words() {
        for url in [
            "hooks.slack.com/services/T0PEAR/B0PEAR/PearQuinceMedlarPlumSloe",
            "discord.com/api/webhooks/1/Pear-Quince_Medlar-Plum_Sloe",
            "a.webhook.office.com/webhookb2/a/IncomingWebhook/pearquincemedlarplum",
            "a.logic.azure.com/workflows/a/triggers/manual?sig=x7Kq-2mPz_R9vLw4TnB8cY1dHs6F",
            "status.example.com/5a0c1e2f-0000-4000-8000-1234567890ab",
            "status.example.com/deadbeefdeadbeefdeadbeef",
            "status.example.com/PEARPEARPEARPEARPEARPEAR",
            "status.example.com/abcdefghijklmnopqrstuvwx",
            "status.example.com/cGVhciBxdWluY2UgbWVkbGFyIHBsdW0=",
        ] {
            assert!(is_secret_url(&format!("https://{url}")), "{url}");
        }
    }

    #[test]
    fn hardly_any_random_token_reads_like_words() {
        let alphabet = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_";
        let mut state = 1_u64;
        let mut draw = |base: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(alphabet[usize::try_from(state >> 33).unwrap() % base])
        };

        for base in [16, 36, 62, 64] {
            let tokens = (0..10_000).map(|_| (0..24).map(|_| draw(base)).collect::<String>());
            let missed: Vec<_> = tokens.filter(|token| is_words(token)).collect();
            assert!(missed.len() <= 2, "{missed:?}");
        }
    }
}
