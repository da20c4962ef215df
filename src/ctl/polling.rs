//! Waits for something that sends no event.

use std::time::Duration;

use vipd_linux::system::clock;

/// The pause between two questions to vipd.
pub(super) const PAUSE: Duration = Duration::from_millis(100);

/// Asks until there is an answer, at least once, and for the last time when the `limit` is over.
pub(super) async fn poll_until<T>(
    limit: Duration,
    mut ask: impl AsyncFnMut() -> Option<T>,
) -> Option<T> {
    let end = clock::now() + limit;
    loop {
        let answer = ask().await;
        if answer.is_some() || clock::now() >= end {
            return answer;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
