//! What vipd reports to people and to other programs.

mod alerts;
mod history;
mod hooks;
mod metrics;
mod primary;
mod replicas;
mod status_page;
mod versions;
mod webhook;
