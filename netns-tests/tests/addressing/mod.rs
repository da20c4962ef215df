//! Addresses, routes and interfaces, and how clients find the holder.

mod addresses;
mod announcements;
mod arp_rate;
mod bgp;
mod bgp_outages;
mod clouds;
mod links;
mod nat;
mod restored_address;
mod routes;
mod second_network;
mod virtual_mac;
