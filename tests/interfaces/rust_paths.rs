//! The Rust paths of earlier releases stay valid. Otherwise this file does not compile.

#![allow(unused_imports, reason = "the imports are the test")]

use vipd::core::host::interfaces as _;
use vipd::core::model::{
    activity as _, decisions as _, drain as _, duration as _, event as _, faults as _,
    fencing as _, finding as _, leased as _, message as _, moves as _, notice as _, reach as _,
    routing as _, status as _,
};
use vipd::core::network::routing as _;
use vipd::core::voting::{refused as _, safety_change as _};
use vipd::core::{
    Node as _, audit as _, config as _, connections as _, fencing as _, health as _, hook as _,
    host as _, lease as _, model as _, monitor as _, network as _, report as _, requests as _,
    rollout as _, types as _, verdict as _, votes as _, voting as _, wire as _,
};
use vipd::io::{
    attach as _, bgp as _, check as _, client as _, container as _, fence as _, hook as _,
    lock as _, net as _, process as _, proxy as _, state as _, system as _,
};
use vipd::{
    api as _, cli as _, config as _, core as _, ctl as _, daemon as _, gate as _, import as _,
    io as _, types as _, wire as _,
};
