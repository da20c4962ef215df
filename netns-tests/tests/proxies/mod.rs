//! Proxies, and the connections of their clients.

mod alerts;
mod chats;
mod connections;
mod database;
mod defaults;
mod graceful;
mod hiccups;
mod incidents;
mod leaving;
mod many_interfaces;
mod operators;
mod proxy;
mod proxy_supervision;
mod readiness;
mod scripts;
mod service_proxy;
mod serving;
mod sessions;
mod settings;
mod site;
mod standing;
mod systemd_proxies;
mod trial;
mod two_addresses;
mod unreached;
mod watching;
