//! A bounded queue to a thread that sleeps in epoll.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc;

use nix::sys::eventfd::{EfdFlags, EventFd};

/// Wakes a thread by making a file descriptor readable.
#[derive(Clone, Debug)]
pub struct Waker(Arc<EventFd>);

impl Waker {
    /// Creates a waker that is not readable.
    ///
    /// # Errors
    /// There are no file descriptors or memory left.
    pub fn new() -> io::Result<Self> {
        let flags = EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC;
        Ok(Self(Arc::new(EventFd::from_flags(flags)?)))
    }

    /// Makes the descriptor readable.
    pub(crate) fn wake(&self) {
        // This fails only if the counter is full, and then the descriptor is readable already.
        let _ = self.0.write(1);
    }

    /// Makes the descriptor unreadable. Look for work after this, not before, or a wake-up is lost.
    pub fn clear(&self) {
        // This fails only if the counter is 0, and then the descriptor is unreadable already.
        let _ = self.0.read();
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Creates a queue for at most `limit` values.
///
/// # Errors
/// There are no file descriptors or memory left.
pub fn mailbox<T>(limit: usize) -> io::Result<(Sender<T>, Receiver<T>)> {
    let (queue, outlet) = mpsc::sync_channel(limit);
    let waker = Waker::new()?;
    let sender = Sender { queue, waker: waker.clone() };
    Ok((sender, Receiver { queue: outlet, waker }))
}

/// The sending end.
#[derive(Debug)]
pub struct Sender<T> {
    queue: mpsc::SyncSender<T>,
    waker: Waker,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), waker: self.waker.clone() }
    }
}

/// The value was not sent: the queue is full, or the receiver is gone.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queue is full")]
pub struct Full<T>(pub T);

/// The receiver is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the receiver is gone")]
pub struct Closed;

impl<T> Sender<T> {
    /// Sends `value` without waiting.
    ///
    /// # Errors
    /// There is no room: returns `value`.
    pub fn try_send(&self, value: T) -> Result<(), Full<T>> {
        match self.queue.try_send(value) {
            Ok(()) => {
                self.waker.wake();
                Ok(())
            }
            Err(mpsc::TrySendError::Full(value) | mpsc::TrySendError::Disconnected(value)) => {
                Err(Full(value))
            }
        }
    }

    /// Sends `value`, and waits for room.
    ///
    /// # Errors
    /// The receiver is gone.
    pub fn send(&self, value: T) -> Result<(), Closed> {
        self.queue.send(value).map_err(|_| Closed)?;
        self.waker.wake();
        Ok(())
    }
}

/// The receiving end; its descriptor is readable while the queue has values.
#[derive(Debug)]
pub struct Receiver<T> {
    queue: mpsc::Receiver<T>,
    waker: Waker,
}

impl<T> Receiver<T> {
    /// Passes at most `budget` values to `sink`, in order, and returns their number.
    pub fn drain(&self, budget: usize, sink: &mut dyn FnMut(T)) -> usize {
        self.waker.clear();
        let taken = self.queue.try_iter().take(budget).map(sink).count();
        if taken == budget {
            // There may be more values, for which no sender will wake this thread.
            self.waker.wake();
        }
        taken
    }
}

impl<T> AsFd for Receiver<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.waker.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    fn readable(fd: &impl AsFd) -> bool {
        let mut fds = [PollFd::new(fd.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::ZERO).unwrap() == 1
    }

    fn take<T>(receiver: &Receiver<T>, budget: usize) -> Vec<T> {
        let mut all = Vec::new();
        receiver.drain(budget, &mut |value| all.push(value));
        all
    }

    #[test]
    fn a_waker_stays_readable_until_cleared() {
        let waker = Waker::new().unwrap();
        assert!(!readable(&waker));
        waker.clone().wake();
        waker.wake();
        assert!(readable(&waker));
        waker.clear();
        assert!(!readable(&waker));
    }

    #[test]
    fn a_queue_stays_readable_while_it_has_values() {
        let (sender, receiver) = mailbox(8).unwrap();
        for n in 0..5 {
            sender.try_send(n).unwrap();
        }
        assert!(readable(&receiver));
        assert_eq!(take(&receiver, 3), [0, 1, 2]);
        assert!(readable(&receiver));
        assert_eq!(take(&receiver, 3), [3, 4]);
        assert!(!readable(&receiver));
    }

    #[test]
    fn a_value_without_room_is_returned_and_counted() {
        let (sender, receiver) = mailbox(1).unwrap();
        sender.try_send('a').unwrap();
        assert_eq!(sender.try_send('b'), Err(Full('b')));
        assert_eq!(take(&receiver, 9), ['a']);
        drop(receiver);
        assert_eq!(sender.send('c'), Err(Closed));
    }
}
