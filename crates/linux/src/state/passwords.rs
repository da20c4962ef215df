//! Reads the secrets of fence devices, each time they are needed.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use vipd_formats::config::{Secret, SecretSource};
use vipd_formats::wire::text::without_mark;
use zeroize::Zeroizing;

use crate::system::file;

/// The longest secret, in bytes.
pub(crate) const LONGEST: usize = 1024;
/// The variable in which systemd names the directory of a unit's credentials.
const DIRECTORY: &str = "CREDENTIALS_DIRECTORY";

/// A secret parameter of an agent, with its value.
pub struct SecretValue {
    pub(crate) parameter: String,
    pub(crate) value: Zeroizing<String>,
}

/// The file of a secret on this host.
///
/// # Errors
/// It is a systemd credential, and this process has none.
pub(crate) fn file_of(secret: &Secret) -> Result<PathBuf, String> {
    match &secret.source {
        SecretSource::File(path) => Ok(path.clone()),
        SecretSource::Credential(name) => match std::env::var_os(DIRECTORY) {
            Some(dir) => Ok(PathBuf::from(dir).join(name)),
            None => Err(format!(
                "credential {name}: ${DIRECTORY} is not set; add LoadCredential={name} to the unit"
            )),
        },
    }
}

/// Reads a secret, without a byte order mark, and without white space at its end.
///
/// # Errors
/// In words, without any part of the secret.
pub fn read(secret: &Secret) -> Result<SecretValue, String> {
    Ok(SecretValue { parameter: secret.parameter.clone(), value: read_file(&file_of(secret)?)? })
}

/// Reads the file of a secret, as [`read`] does.
///
/// # Errors
/// In words, without any part of the secret.
pub fn read_file(path: &Path) -> Result<Zeroizing<String>, String> {
    let fail = |why: String| format!("{}: {why}", path.display());
    let file = file::open(path).map_err(|e| fail(e.to_string()))?;
    let mut bytes = Zeroizing::new(Vec::with_capacity(2 * LONGEST));
    let most = u64::try_from(2 * LONGEST).unwrap_or(u64::MAX);
    file.take(most).read_to_end(&mut bytes).map_err(|e| fail(e.to_string()))?;
    let text = std::str::from_utf8(&bytes).map_err(|_| fail("is not text".to_owned()))?;
    let text = without_mark(text).trim_ascii_end();
    if text.is_empty() {
        return Err(fail("is empty".to_owned()));
    }
    if text.len() > LONGEST {
        return Err(fail(format!("is longer than {LONGEST} bytes")));
    }
    if text.chars().any(char::is_control) {
        return Err(fail("has more than one line".to_owned()));
    }
    Ok(Zeroizing::new(text.to_owned()))
}

/// Whether every user can read the secret.
///
/// # Errors
/// There is no such file.
pub(crate) fn is_public(secret: &Secret) -> Result<bool, String> {
    let path = file_of(secret)?;
    let found = std::fs::metadata(&path).map_err(|e| format!("{}: {e}", path.display()))?;
    Ok(found.mode() & 0o007 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_reads_the_same_from_any_editor() {
        let path = std::env::temp_dir().join(format!("vipd-password-{}", std::process::id()));
        for text in [" a b", " a b\n", " a b \r\n", "\u{feff} a b\r\n\r\n"] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(*read_file(&path).unwrap(), " a b", "{text:?}");
        }
        std::fs::remove_file(&path).unwrap();
    }
}
