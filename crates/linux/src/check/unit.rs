//! Checks that a systemd unit is active.

use super::super::proxy::unit::UnitProbe;
use super::{Kind, Limit, ProbeError, ProbeResult};

impl Kind for UnitProbe {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let asked = limit.run(self.is_active(), "systemd does not answer").await;
        Ok(asked.and_then(|answer| answer).map_err(ProbeError::Unknown)??)
    }

    async fn changed(&mut self) {
        self.wait_for_change().await;
    }
}
