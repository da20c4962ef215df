//! Replaces the configuration file.
//!
//! vipd itself may not write below `/etc`. It sends the new text to the socket of
//! `vipd-store.socket`, for which systemd starts `vipd --store` as root. That process can do one
//! thing: replace this one file by a valid configuration. So a vipd that was taken over can
//! neither change the keys and passwords beside it, nor lead root to another file by a link.

use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::durable;
use crate::config;
use crate::io::system::image;

/// The file of `vipd-store@.service`. Another vipd replaces its file itself, if it may.
const FILE: &str = "/etc/vipd/vipd.toml";
/// The socket that systemd creates; `vipd-store.socket` has the same path.
const SOCKET: &str = "/run/vipd-store.sock";
/// The time to store a file. A disk may not answer.
const LIMIT: Duration = Duration::from_secs(10);
/// The longest request, which has a file of at most 4 MiB, and the longest answer.
const LONGEST: u64 = (4 << 20) + 32;
const ANSWER: u64 = 4096;
/// The answer after the file was stored; any other one is an error.
const STORED: &str = "stored";

/// The length of the file in a line of its own, and the file. Without the length, a part of a file
/// could pass for a valid one after vipd was killed.
fn framed(text: &str) -> String {
    format!("{}\n{text}", text.len())
}

/// The file in a request; `None` if it is not complete.
fn unframed(request: &str) -> Option<&str> {
    let (length, text) = request.split_once('\n')?;
    (length.parse() == Ok(text.len())).then_some(text)
}

/// The configuration in a request.
///
/// # Errors
/// It is incomplete, or has mistakes.
pub fn valid_file(request: &str) -> io::Result<&str> {
    let text = unframed(request).ok_or_else(|| io::Error::other("the file is incomplete"))?;
    config::parse(text).map_err(|_| io::Error::other("the file has mistakes"))?;
    Ok(text)
}

/// Replaces the configuration file at `path`. The new text is on disk when this returns.
///
/// # Errors
/// It could not be stored; the old text is still there.
pub async fn store(path: &Path, text: String) -> io::Result<()> {
    let stored = async {
        let connected =
            if path == Path::new(FILE) { UnixStream::connect(SOCKET).await } else { absent() };
        match connected {
            Ok(stream) => request(stream, &text).await,
            // vipd was not installed from a package.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let path = path.to_owned();
                let stored = move || durable::rewrite(&path, text.as_bytes());
                tokio::task::spawn_blocking(stored).await?.map_err(with_advice)
            }
            Err(error) => Err(error),
        }
    };
    timeout(LIMIT, stored).await?
}

fn with_advice(error: io::Error) -> io::Error {
    let step = if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        "Mount its directory writable, or change the file on every host and run `vipctl reload`"
    } else if error.kind() == io::ErrorKind::PermissionDenied && image::is_inside() {
        "Run `vipctl reload` in that container, which gives the file back to vipd"
    } else {
        return error;
    };
    io::Error::new(error.kind(), format!("{error}. {step}"))
}

fn absent() -> io::Result<UnixStream> {
    Err(io::ErrorKind::NotFound.into())
}

async fn request(mut stream: UnixStream, text: &str) -> io::Result<()> {
    stream.write_all(framed(text).as_bytes()).await?;
    stream.shutdown().await?;
    let mut answer = String::new();
    stream.take(ANSWER).read_to_string(&mut answer).await?;
    if answer == STORED { Ok(()) } else { Err(io::Error::other(answer)) }
}

/// Serves one request: replaces the file at `path` by the one on standard input, and says on
/// standard output whether that succeeded.
///
/// # Errors
/// Standard output is closed.
pub fn serve(path: &Path) -> io::Result<()> {
    let mut request = String::new();
    let read = io::stdin().take(LONGEST).read_to_string(&mut request);
    let stored = read.and_then(|_| durable::rewrite(path, valid_file(&request)?.as_bytes()));
    let answer = stored.map_or_else(|error| error.to_string(), |()| STORED.to_owned());
    io::stdout().write_all(answer.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_file_is_not_stored() {
        let request = framed("a = 1\nb = 2\n");
        assert_eq!(unframed(&request), Some("a = 1\nb = 2\n"));
        for end in 0..request.len() {
            assert_eq!(unframed(&request[..end]), None, "{end} bytes");
        }
    }
}
