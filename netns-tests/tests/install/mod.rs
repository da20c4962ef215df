//! Packages, platforms, upgrades, and the commands of the manual.

mod containers;
mod distributions;
mod documents;
mod kernels;
mod package;
mod stack;
mod stored;
mod upgrade;
