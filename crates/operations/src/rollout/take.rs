//! Answers the other hosts, and takes an applied file.

use serde::Serialize;
use vipd_data::message::{self, Name};
use vipd_data::status::Note;
use vipd_formats::config;

use super::Rollout;
use super::file::{Applied, HostFile, Verdict, hash, judge};
use super::history::{Replaced, lost_texts};
use super::host::{NodeHost, Request};
use super::report::{FileOfHost, FileState};

const SUPERSEDED: &str = "another file was just applied: see `vipctl config`";

impl<H: NodeHost> Rollout<H> {
    /// The answer to the request of another host; `None` stands for one that was not understood.
    /// Let this complete even if that host disconnects.
    pub async fn answer(&self, request: Option<Request>) -> Vec<u8> {
        match request {
            Some(Request::Look { new }) => encode(&Ok(self.review(new.as_deref()).await)),
            Some(Request::Take { file, overwrite }) => {
                let file = file.received(self.host.wall_clock());
                let taken = self.take(&file, overwrite).await;
                *self.offered.lock().await =
                    (taken.state != FileState::Takes).then(|| (file, self.host.now()));
                encode(&Ok(taken))
            }
            Some(Request::Newer { than }) => {
                let newer = self.last_in_force().await.filter(|last| Some(last.version()) > than);
                encode(&Ok(newer.map(|last| last.to_send(self.host.wall_clock()))))
            }
            Some(Request::Lock) | None => encode::<()>(&Err("it has another version of vipd")),
        }
    }

    /// The last applied file that this node took, unless another one was loaded by hand since.
    pub(super) async fn last_in_force(&self) -> Option<Applied> {
        let in_force = self.host.in_force().config.file_hash();
        self.host.last().await.filter(|last| last.hash == in_force)
    }

    /// Like [`look`](Self::look), with the doubts that count only before a file is applied.
    pub(super) async fn review(&self, new: Option<&str>) -> HostFile {
        let mut file = self.look(new).await;

        let config =
            new.filter(|_| file.problems.is_empty()).and_then(|text| config::parse(text).ok());
        if let Some((config, _)) = config
            && let Ok(me) = config.validate_for(self.host.name())
        {
            let doubts = self.host.doubts(config, me).await;
            file.problems = doubts.refusals;
            file.warnings = doubts.warnings;
        }
        file
    }

    /// Which file this node has, and why it could not use the new one.
    async fn look(&self, new: Option<&str>) -> HostFile {
        let on_disk = self.host.read_file().await;
        let problems = match new {
            Some(new) => self.problems(new).await,
            None => Vec::new(),
        };
        let applied = self.host.last().await.map(|last| last.version());
        let text = self.host.in_force().text.clone();
        HostFile { text, on_disk, applied, problems, warnings: Vec::new() }
    }

    async fn problems(&self, text: &str) -> Vec<String> {
        let Ok((config, _)) = config::parse(text) else {
            return vec!["this version of vipd finds mistakes in it".to_owned()];
        };
        let Ok(me) = config.validate_for(self.host.name()) else { return Vec::new() };
        self.host.obstacles(config, me).await
    }

    /// Stores and loads a file that an operator applied, if nothing is lost by that.
    pub(super) async fn take(&self, file: &Applied, overwrite: bool) -> FileOfHost {
        let _one = self.taking.lock().await;
        let (state, details) = match self.try_take(file, overwrite).await {
            Ok(state) => (state, Vec::new()),
            Err(why) => (FileState::Failed, vec![why]),
        };
        FileOfHost { name: self.host.name().to_owned(), state, details, text: None }
    }

    async fn try_take(&self, file: &Applied, overwrite: bool) -> Result<FileState, String> {
        let own = self.last_in_force().await.filter(|_| !overwrite);
        if let Some(own) = own.and_then(|own| own.overrule(file)) {
            self.host.store_last(&own).await;
            return Err(SUPERSEDED.to_owned());
        }
        let here = self.look(Some(&file.text)).await;
        let on_disk = here.on_disk.as_deref();
        match judge(here.applied, on_disk.and_then(hash), file) {
            Verdict::Keep if here.applied == Some(file.version()) => return Ok(FileState::Takes),
            Verdict::Keep => return Err(SUPERSEDED.to_owned()),
            Verdict::Edited if !overwrite => return Ok(FileState::Edited),
            Verdict::Edited | Verdict::Take => {}
        }
        // Otherwise the next start of vipd would fail.
        if !here.problems.is_empty() {
            return Err(here.problems.join("; "));
        }
        let (config, _) = config::parse(&file.text).map_err(|_| "the file has mistakes")?;

        let is_stored = on_disk == Some(&file.text);
        let overwritten = if is_stored { None } else { self.host.store_file(&file.text).await? };
        self.keep(lost_texts(&here.text, overwritten, &file.text), &file.by).await;

        if config.validate_for(self.host.name()).is_err() {
            self.host.store_last(file).await;
            // The connection ends with this run, which tells the other host that it has stopped.
            self.host.leave().await;
        }
        if self.host.in_force().config.file_hash() != file.hash {
            let changes = self.host.reload().await?;
            let fact = message::Applied::Loaded { by: &file.by, changes: &changes };
            self.host.note(Note::new(self.host.now(), fact));
        }
        self.host.store_last(file).await;
        self.host.report(Name::FileNotTaken, None);
        Ok(FileState::Takes)
    }

    async fn keep(&self, texts: Vec<(String, bool)>, by: &str) {
        let at = self.host.wall_clock();
        let replaced =
            |(text, was_in_force)| Replaced { at, by: by.to_owned(), was_in_force, text };
        self.host.keep(texts.into_iter().map(replaced).collect()).await;
    }
}

fn encode<T: Serialize>(answer: &Result<T, &str>) -> Vec<u8> {
    serde_json::to_vec(answer).expect("an answer has only string keys")
}
