//! Lets a value be freed by the thread that has allocated it.
//!
//! glibc frees a block under the lock of the arena that it came from, and that lock inherits no priority. So if
//! the core thread and an ordinary one freed each other's values, the core thread could wait for a thread that
//! gets no processor. Instead, the sender keeps each value until the receiver has made its own copy.

use std::ops::Deref;
use std::sync::Arc;

/// The values that one side has lent. The queue that carries them limits their number.
#[derive(Debug)]
pub(crate) struct Lender<T>(Vec<Arc<T>>);

/// A value of another thread.
#[derive(Debug)]
pub(crate) struct Loan<T>(Arc<T>);

impl<T> Default for Lender<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Lender<T> {
    pub(crate) fn lend(&mut self, value: T) -> Loan<T> {
        // Tidying only when the list would grow keeps a burst from costing the square of its length.
        if self.0.len() == self.0.capacity() {
            self.free_returned();
        }

        let value = Arc::new(value);
        self.0.push(Arc::clone(&value));
        Loan(value)
    }

    pub(crate) fn free_returned(&mut self) {
        self.0.retain(|value| Arc::strong_count(value) > 1);
    }
}

impl<T: Clone> Loan<T> {
    /// Copies the value for this thread, and returns the original.
    pub(crate) fn into_copy(self) -> T {
        T::clone(&self.0)
    }
}

impl<T> Deref for Loan<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread::{self, ThreadId};

    use super::*;

    /// Reports the threads that have made it and dropped it.
    struct Block(ThreadId, mpsc::Sender<(ThreadId, ThreadId)>);

    impl Clone for Block {
        fn clone(&self) -> Self {
            Self(thread::current().id(), self.1.clone())
        }
    }

    impl Drop for Block {
        fn drop(&mut self) {
            self.1.send((self.0, thread::current().id())).unwrap();
        }
    }

    #[test]
    fn each_thread_frees_only_its_own_values() {
        let (reports, freed) = mpsc::channel();
        let mut lender = Lender::default();

        let loan = lender.lend(Block(thread::current().id(), reports));
        thread::spawn(move || drop(loan.into_copy())).join().unwrap();
        lender.free_returned();

        let freed: Vec<_> = freed.try_iter().collect();
        assert_eq!(freed.len(), 2);
        assert!(freed.iter().all(|(maker, freer)| maker == freer));
    }

    #[test]
    fn returned_values_do_not_pile_up_behind_one_that_is_kept() {
        let mut lender = Lender::default();
        let kept = lender.lend(0);

        (1..1000).for_each(|number| drop(lender.lend(number)));
        assert!(lender.0.len() <= 4);
        assert_eq!(*kept, 0);
    }
}
