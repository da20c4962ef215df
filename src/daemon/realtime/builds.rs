//! Asks the other voters which version of vipd they run, and answers their questions.

use vipd_data::status::BuildStatus;
use vipd_formats::config::Config;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::build::{Build, BuildMessage, PeerBuild};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::{Channel, Datagram, Opened};

use crate::cli;

/// The name and the build of each voter, and when it was last heard. The place of this voter is not
/// used.
pub(crate) struct Builds(Vec<(String, PeerBuild, Option<Instant>)>);

impl Builds {
    pub(crate) fn new(config: &Config) -> Self {
        Self(
            config
                .voters()
                .map(|voter| (voter.name.to_owned(), PeerBuild::default(), None))
                .collect(),
        )
    }

    /// Learns from a datagram. Returns the question or the answer that its sender must get.
    pub(crate) fn answer(
        &mut self,
        channel: &mut Channel,
        now: Instant,
        opened: &Opened,
    ) -> Option<Datagram> {
        let (Opened::Up { from, .. } | Opened::Data { from, .. } | Opened::Build { from, .. }) =
            opened
        else {
            return None;
        };
        let (_, peer, heard) = self.0.get_mut(from.index())?;
        *heard = Some(now);
        let asks = if let Opened::Build { message, .. } = opened {
            peer.told(message.build);
            message.asks.then_some(false)?
        } else {
            if matches!(opened, Opened::Up { .. }) {
                // A new run may be another program.
                *peer = PeerBuild::default();
            }
            peer.heard(now).then_some(true)?
        };
        let build = Build { version: Text::new(cli::VERSION), commit: Text::new(cli::COMMIT) };
        let mut bytes = Vec::new();
        channel.seal_build(*from, &BuildMessage { build, asks }, &mut bytes)?;
        Some(Datagram { to: *from, bytes })
    }

    pub(crate) fn status(&self) -> Vec<BuildStatus> {
        let status = |(host, peer, heard): &(String, PeerBuild, Option<Instant>)| {
            let Build { version, commit } = peer.known()?;
            Some(BuildStatus {
                host: host.clone(),
                version: version.as_str().to_owned(),
                commit: Some(commit.as_str().to_owned()),
                heard: *heard,
            })
        };
        self.0.iter().filter_map(status).collect()
    }
}
