//! Packages, platforms, upgrades, and the commands of the manual.

mod arm64;
mod boot_times;
mod containers;
mod distributions;
mod documents;
mod engines;
mod imported;
mod kernels;
mod migrate;
mod package;
mod patching;
mod quick_start;
mod reboots;
mod recipes;
mod stack;
mod stored;
mod unfriendly;
mod upgrade;
