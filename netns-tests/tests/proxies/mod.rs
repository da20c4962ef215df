//! Proxies, and the connections of their clients.

mod alerts;
mod chats;
mod connections;
mod graceful;
mod hiccups;
mod incidents;
mod leaving;
mod many_interfaces;
mod proxy;
mod proxy_supervision;
mod readiness;
mod service_proxy;
mod serving;
mod sessions;
mod site;
mod standing;
mod systemd_proxies;
mod trial;
mod unreached;
mod watching;
