//! Tests of the lab itself.

mod lab;
mod make_lab;
