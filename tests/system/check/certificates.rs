//! Makes certificates in the ways that people do, with `openssl`.

use std::fs;
use std::process::Command;

use super::rig::Dir;

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

fn openssl(dir: &Dir, arguments: &str) {
    let mut command = Command::new("openssl");
    let done = command.args(arguments.split_whitespace()).current_dir(&dir.0).output().unwrap();
    assert!(done.status.success(), "{arguments}: {}", String::from_utf8_lossy(&done.stderr));
}

/// `NAME.both` has the certificate and its key.
fn join(dir: &Dir, name: &str) {
    let read = |end| fs::read_to_string(dir.path(&format!("{name}.{end}"))).unwrap();
    dir.write(&format!("{name}.both"), &(read("pem") + &read("key")));
}

/// Makes `NAME.pem` and `NAME.key` with `openssl req -x509`, which marks it as an authority.
pub(crate) fn self_signed(dir: &Dir, name: &str, common_name: &str, more: &str) {
    let key = if more.contains("-newkey") { "-nodes" } else { NEW_KEY };
    let files = format!("-keyout {name}.key -out {name}.pem");
    openssl(dir, &format!("req -x509 {key} -subj /CN={common_name} {files} {more}"));
    join(dir, name);
}

/// Makes `NAME.pem` and `NAME.key`, signed by the certificate `by`. Without `extensions`, it has
/// version 1.
pub(crate) fn signed(
    dir: &Dir,
    name: &str,
    common_name: &str,
    by: &str,
    days: i32,
    extensions: &str,
) {
    openssl(dir, &format!("req {NEW_KEY} -subj /CN={common_name} -keyout {name}.key -out csr"));
    dir.write("extensions", extensions);
    let more = if extensions.is_empty() { "" } else { "-extfile extensions" };
    let issuer = format!("-CA {by}.pem -CAkey {by}.key");
    openssl(dir, &format!("x509 -req -in csr {issuer} -days {days} {more} -out {name}.pem"));
    join(dir, name);
}
