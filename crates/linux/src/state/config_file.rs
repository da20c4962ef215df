//! Replaces the configuration file.
//!
//! vipd itself may not write below `/etc`. It sends the new text to the socket of
//! `vipd-store.socket`, for which systemd starts `vipd --store` as root. That process can do one
//! thing: replace this one file by a valid configuration. So a vipd that was taken over can
//! neither change the keys and passwords beside it, nor lead root to another file by a link.

use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;
use vipd_formats::config;

use super::{durable, private};
use crate::system::image;

/// The file of `vipd-store@.service`. Another vipd replaces its file itself, if it may.
const FILE: &str = "/etc/vipd/vipd.toml";
/// The time to store a file. A disk may not answer.
pub(crate) const LIMIT: Duration = Duration::from_secs(10);
/// The longest request, which has a file of at most 4 MiB, and the longest answer.
const LONGEST: u64 = (4 << 20) + 32;
const ANSWER: u64 = 4096;
/// The answer after the file was stored; any other one is an error.
const STORED: &str = "stored";

/// The socket of the process that stores the file. `vipd-store.socket` has the same path.
pub(crate) fn socket() -> &'static str {
    image::choose("/run/vipd-store.sock", "/run/vipd/store.sock")
}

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
        let has_helper = path == Path::new(FILE) || image::is_inside();
        let connected = if has_helper { UnixStream::connect(socket()).await } else { absent() };
        match connected {
            Ok(stream) => request(stream, &text).await,
            // vipd was not installed from a package.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let path = path.to_owned();
                let stored = move || replace(&path, &text);
                tokio::task::spawn_blocking(stored).await?.map_err(with_advice)
            }
            Err(error) => Err(error),
        }
    };
    timeout(LIMIT, stored).await?
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    // The new file gets the rights of the old one.
    private::close(path)?;
    durable::rewrite(path, text.as_bytes())
}

fn with_advice(error: io::Error) -> io::Error {
    let step = if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        "Mount its directory writable, or change the file on every host and run `vipctl reload`"
    } else if error.kind() == io::ErrorKind::PermissionDenied && image::is_inside() {
        "On that host, give the file and its directory to root, and restart the container"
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

/// Serves one request: replaces the file at `path` by the one in `input`, and writes to `output`
/// whether that succeeded.
///
/// # Errors
/// The output is closed.
pub fn serve(path: &Path, input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut request = String::new();
    let read = input.take(LONGEST).read_to_string(&mut request);
    let stored = read.and_then(|_| replace(path, valid_file(&request)?));
    let answer = stored.map_or_else(|error| with_advice(error).to_string(), |()| STORED.to_owned());
    output.write_all(answer.as_bytes())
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
