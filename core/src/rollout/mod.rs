//! How a configuration reaches all hosts.

pub mod file;
pub mod plan;
pub mod report;
#[cfg(test)]
mod tests;
