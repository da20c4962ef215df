//! Identifies the event sources of the core thread in epoll.

use std::os::fd::BorrowedFd;

use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use vipd_formats::types::IfIndex;
use vipd_linux::net::port::Source;

/// An event source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    Timer,
    Kernel,
    Completions,
    Inbox,
    Answers,
    Peers(u8),
    Port(IfIndex, Source),
}

/// The highest index of a path to other voters.
pub(crate) const MOST_PATHS: u8 = 7;
const SOURCES: [Source; 4] = [Source::V4, Source::V6, Source::Arp, Source::Nd];

impl Token {
    /// Lets `epoll` report this token when `fd` can be read.
    pub(crate) fn watch(self, epoll: &Epoll, fd: BorrowedFd<'_>) -> nix::Result<()> {
        epoll.add(fd, EpollEvent::new(EpollFlags::EPOLLIN, self.bits()))
    }

    /// The 64 bits for epoll.
    fn bits(self) -> u64 {
        match self {
            Self::Timer => 0,
            Self::Kernel => 1,
            Self::Completions => 2,
            Self::Inbox => 3,
            Self::Answers => 12,
            Self::Peers(path) => 4 + u64::from(path.min(MOST_PATHS)),
            Self::Port(index, source) => {
                let source = SOURCES.iter().position(|s| *s == source).unwrap_or(0);
                u64::from(index.0) << 8 | 0x80 | source as u64
            }
        }
    }

    /// The source with these bits.
    pub(crate) fn from_bits(bits: u64) -> Option<Self> {
        match bits {
            0 => Some(Self::Timer),
            1 => Some(Self::Kernel),
            2 => Some(Self::Completions),
            3 => Some(Self::Inbox),
            12 => Some(Self::Answers),
            4..=11 => Some(Self::Peers(u8::try_from(bits - 4).ok()?)),
            _ => {
                let source = SOURCES.get(usize::try_from(bits & 0x7f).ok()?)?;
                Some(Self::Port(IfIndex(u32::try_from(bits >> 8).ok()?), *source))
            }
        }
    }
}
