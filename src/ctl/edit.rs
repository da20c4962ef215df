//! `vipctl edit`: changes a private copy of the file in the user's editor, and applies it.

use std::fs::{self, DirBuilder};
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use jiff::Timestamp;
use vipd_formats::config::times;
use vipd_formats::wire::peer::name_hash;
use vipd_linux::process::foreground;
use vipd_linux::state::durable;
use vipd_operations::rollout::file::hash;

use crate::api::client::Client;
use crate::cli::tools::EditArgs;
use crate::cli::{CONFIG_FILE, Common, exit};

use super::apply::{apply_and_settle, parse_or_refuse};
use super::failure::{Failure, cannot_write};
use super::file;
use super::terminal::{confirmed, print_note};

/// Where edits are kept until they are applied. Only root may enter it, so an editor's own copies are
/// private, too.
const DIRECTORY: &str = "/etc/vipd/edits";
/// The variables that name an editor, in the order in which `sudoedit` reads them.
const EDITOR_VARIABLES: [&str; 3] = ["SUDO_EDITOR", "VISUAL", "EDITOR"];
/// On Debian, this link leads to the editor that the administrator has chosen.
const SYSTEM_EDITOR: &str = "/usr/bin/editor";

pub(super) async fn edit(common: &Common, args: &EditArgs) -> Result<u8, Failure> {
    // Only root on a running node gets this answer. Anybody else would edit in vain.
    Client::new(common.socket()).replaced_files().await?;

    let (_, installed) = file(CONFIG_FILE.as_ref())?;
    let draft = match &args.file {
        Some(path) => Draft::resume(path)?,
        None => Draft::begin(&installed)?,
    };

    let done = edit_and_apply(common, args, &draft).await;
    let is_untouched = fs::read(&draft.path).is_ok_and(|bytes| bytes == installed.as_bytes());
    if matches!(done, Ok(exit::OK)) || is_untouched {
        // A copy that stays is private, and does no harm.
        let _ = fs::remove_file(&draft.path);
        return done;
    }

    let path = draft.path.display();
    let kept = format!("Your edit is in {path}. To go on with it, run `sudo vipctl edit {path}`");
    match done {
        Err(_) if draft.is_outdated() => Err(Failure::Other(format!(
            "somebody else has changed {CONFIG_FILE} since your edit began, and yours would undo that. \
             Nothing was changed\nYour edit is in {path}. Run `sudo vipctl edit`, and repeat it there"
        ))),
        Err(failure) => Err(Failure::Other(format!("{}\n{kept}", failure.to_string().trim_end()))),
        Ok(_) => Err(Failure::Other(kept)),
    }
}

async fn edit_and_apply(common: &Common, args: &EditArgs, draft: &Draft) -> Result<u8, Failure> {
    let text = edit_until_valid(common, draft)?;
    if name_hash(&text) == draft.base {
        print_note("the file is unchanged, so nothing was applied");
        return Ok(exit::OK);
    }
    if draft.is_outdated() {
        return Err(Failure::Other("the file has changed meanwhile".to_owned()));
    }

    let (_, installed) = file(CONFIG_FILE.as_ref())?;
    let text = times::keep_patience(&installed, text);

    // This also tells where the edit is if the command is interrupted.
    print_note(&format!("your edit is kept in {} until it is applied", draft.path.display()));
    apply_and_settle(common, args.how(), &text, hash(&installed)).await
}

/// Runs the editor, and again after each mistake if the user wants that. Returns the text.
fn edit_until_valid(common: &Common, draft: &Draft) -> Result<String, Failure> {
    let unchanged = |why: &str| Failure::Other(format!("{why}, so nothing was changed"));
    loop {
        run_editor(&draft.path).map_err(|why| unchanged(&why))?;

        let (name, text) = file(&draft.path)?;
        if text.trim().is_empty() {
            return Err(unchanged("the file is empty"));
        }
        if name_hash(&text) == draft.base || parse_or_refuse(common, &name, &text)?.is_some() {
            return Ok(text);
        }

        if !io::stdin().is_terminal() || !confirmed("Edit it again?")? {
            return Err(unchanged("the file has mistakes"));
        }
    }
}

/// No shell reads the editor's command, but it may have arguments and quotes.
fn run_editor(path: &Path) -> Result<(), String> {
    let mut named = EDITOR_VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    let usual = if Path::new(SYSTEM_EDITOR).exists() { SYSTEM_EDITOR } else { "vi" };
    let editor = named.find(|value| !value.trim().is_empty()).unwrap_or_else(|| usual.to_owned());

    let words = shlex::split(&editor).unwrap_or_default();
    let (program, arguments) =
        words.split_first().ok_or_else(|| format!("the editor `{editor}` is no valid command"))?;

    match foreground::run(Command::new(program).args(arguments).arg(path)) {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("the editor `{program}` has failed ({status})")),
        Err(error) => Err(format!(
            "the editor `{program}` does not start ({error}; choose one as in `sudo EDITOR=nano vipctl edit`)"
        )),
    }
}

/// An edit that has not been applied.
struct Draft {
    path: PathBuf,
    /// The hash of the text from which it began. The name of the file ends with it.
    base: u64,
}

impl Draft {
    fn begin(installed: &str) -> Result<Self, Failure> {
        let base = name_hash(installed);
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        let name = format!("{time}-{}-{base:016x}.toml", std::process::id());
        let path = Path::new(DIRECTORY).join(name);

        let made = DirBuilder::new().recursive(true).mode(0o700).create(DIRECTORY);
        made.and_then(|()| durable::replace(&path, 0o600, installed.as_bytes()))
            .map_err(|e| cannot_write(&path, &e))?;
        Ok(Self { path, base })
    }

    fn resume(path: &Path) -> Result<Self, Failure> {
        let digits = path.file_stem().and_then(|stem| stem.to_str()?.rsplit('-').next());
        let base = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        let is_kept = path.canonicalize().is_ok_and(|real| {
            Path::new(DIRECTORY).canonicalize().is_ok_and(|directory| real.starts_with(directory))
        });

        let base = base.filter(|_| is_kept).ok_or_else(|| {
            Failure::Usage(format!(
                "{} is none of the edits in {DIRECTORY}. To begin one, run `sudo vipctl edit` without a \
                 file. To put a file of your own in force, use `vipctl apply`",
                path.display()
            ))
        })?;
        Ok(Self { path: path.to_owned(), base })
    }

    /// Whether somebody else has changed the installed file since this edit began. An attempt that has
    /// failed on another host leaves this very edit there.
    fn is_outdated(&self) -> bool {
        let Ok((_, installed)) = file(CONFIG_FILE.as_ref()) else { return false };
        let is_this_edit = file(&self.path).is_ok_and(|(_, text)| text == installed);
        name_hash(&installed) != self.base && !is_this_edit
    }
}
