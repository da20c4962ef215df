//! Asks another node over an encrypted connection, and stores applied files. A witness does so, too.

use std::io;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::timeout;
use vipd_formats::wire::peer::Keyring;
use vipd_linux::net::transfer::Connection;
use vipd_linux::net::vrf::Vrfs;
use vipd_linux::state::durable;
use vipd_linux::state::stored::{self, StoredFile};
use vipd_operations::rollout::file::{Applied, Contact};

use crate::setup::waiting::on_disk;

/// The longest message. JSON makes a text longer, and a host may send two of them.
pub(super) const MESSAGE: usize = 32 << 20;
/// The time for a request and its answer. The other host may have to store and load a file.
pub(super) const EXCHANGE: Duration = Duration::from_secs(20);

/// Connects to a node at the first of its addresses that answers.
pub(super) async fn connect(
    vrfs: &Vrfs,
    keys: Option<&Keyring>,
    to: &Contact,
) -> io::Result<Connection> {
    let keys = keys.ok_or_else(|| io::Error::other("the hosts have no `secret`"))?;
    let keys = keys.transfer_keys(&to.cluster);
    let mut failed = io::Error::other("the file has no address of it");
    for (path, address) in to.addresses.iter().enumerate() {
        match Connection::open_in(vrfs.of_path(path), *address, &keys).await {
            Ok(connection) => return Ok(connection),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Sends a request to a node, and returns its answer.
pub(crate) async fn exchange(
    vrfs: &Vrfs,
    keys: Option<&Keyring>,
    to: &Contact,
    request: &[u8],
) -> Result<Vec<u8>, String> {
    let exchange = async {
        let mut connection = connect(vrfs, keys, to).await?;
        connection.send(request).await?;
        io::Result::Ok(connection.receive(MESSAGE).await?.to_vec())
    };
    let answer = timeout(EXCHANGE, exchange).await;
    answer.map_err(|_| "no answer in time".to_owned())?.map_err(|error| error.to_string())
}

/// Reads the record of an applied file from the state directory.
pub(crate) async fn read_applied(file: &StoredFile, dir: &Path) -> Option<Applied> {
    let path = file.path(dir);
    on_disk(move || Ok(stored::read(&path))).await.flatten()
}

/// Replaces that record, as far as the disk allows.
pub(crate) async fn store_applied(file: &'static StoredFile, dir: &Path, applied: &Applied) {
    let (path, record) = (file.path(dir), serde_json::to_vec(applied));
    on_disk(move || {
        file.protect(&path)?;
        durable::replace(&path, 0o600, &record?)
    })
    .await;
}

/// When a file was last written.
pub(crate) fn written(path: &Path) -> io::Result<Timestamp> {
    path.metadata()?.modified()?.try_into().map_err(io::Error::other)
}
