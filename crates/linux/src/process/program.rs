//! Runs the tools of the system for `vipctl` and the preflight, each with a time limit.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

/// The most output that is read. It may be all of keepalived's files on another host.
const LONGEST: u64 = 256 << 20;

/// Runs a program that the terminal's signals do not reach. Returns its output.
///
/// # Errors
/// It did not start or end in time, or it failed. In that case, the error is what it printed.
pub async fn run(argv: &[&str], limit: Duration) -> Result<String, String> {
    let mut command = Command::new(argv[0]);
    command.process_group(0);
    let output = finish(command, argv, &[], limit).await?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// Runs `systemctl`.
///
/// # Errors
/// As for [`run`].
pub async fn systemctl(arguments: &[&str], limit: Duration) -> Result<String, String> {
    run(&[&["systemctl"], arguments].concat(), limit).await
}

/// Runs a program that may ask for a password.
///
/// # Errors
/// As for [`run`].
pub async fn run_in_foreground(
    argv: &[&str],
    input: &[u8],
    limit: Duration,
) -> Result<Vec<u8>, String> {
    finish(Command::new(argv[0]), argv, input, limit).await
}

async fn finish(
    mut command: Command,
    argv: &[&str],
    input: &[u8],
    limit: Duration,
) -> Result<Vec<u8>, String> {
    command.args(&argv[1..]).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|e| format!("cannot run {}: {e}", argv[0]))?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let write = async move {
        if let Some(mut stdin) = stdin {
            // A program that ends early says why.
            let _ = stdin.write_all(input).await;
        }
    };
    let all = async { tokio::join!(write, read(stdout), read(stderr), child.wait()) };
    let Ok(((), output, errors, status)) = tokio::time::timeout(limit, all).await else {
        return Err(format!("`{}` did not end within {} s", argv.join(" "), limit.as_secs()));
    };
    let status = status.map_err(|e| format!("{}: {e}", argv[0]))?;
    if status.success() {
        return Ok(output);
    }
    let printed = String::from_utf8_lossy(if errors.is_empty() { &output } else { &errors });
    let printed = printed.trim().replace(|c: char| c.is_control() && c != '\n', "");
    Err(if printed.is_empty() { format!("`{}`: {status}", argv.join(" ")) } else { printed })
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // After an error, the exit status tells more.
        let _ = pipe.take(LONGEST).read_to_end(&mut bytes).await;
    }
    bytes
}
