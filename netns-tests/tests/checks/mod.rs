//! Health checks, and the faults that they must notice.

mod blind_spots;
mod blind_spots_host;
mod client_probe;
mod health;
mod systemd_checks;
